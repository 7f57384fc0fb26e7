package csi

import (
	"cmp"
	"maps"
	"strings"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/tenant"
	"github.com/shardwell/shardwell/objstore/azure"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/origin"
)

// secretGoogleKey holds the key file of a service account. The keys for Azure are the names of the
// variables in [azure.ReadSettings].
const secretGoogleKey = "key.json"

// fromCloudSecret returns the key in the Secret of a gs:// or az:// volume, and adds the Secret's endpoint and CA file
// to options. An Azure account name implies an endpoint, which the policy checks like any other.
func fromCloudSecret(p tenant.Policy, scheme string, options, secrets map[string]string) (access, error) {
	if err := checkSecret(secrets); err != nil {
		return access{}, err
	}
	get := func(key string) string { return strings.TrimSpace(secrets[key]) }
	key := cloud.Key(get(secretGoogleKey))
	needed := secretGoogleKey
	secrets = maps.Clone(secrets)
	delete(secrets, secretRegion) // it is meant for S3
	if scheme == chunk.SchemeAzure {
		settings, err := azure.ReadSettings(get)
		if err != nil {
			return access{}, invalidf("the volume's Secret: %v", err)
		}
		key = settings.Key
		needed = "AZURE_STORAGE_KEY, AZURE_STORAGE_SAS_TOKEN, AZURE_STORAGE_CONNECTION_STRING or AZURE_CLIENT_SECRET"
		secrets[secretEndpoint] = cmp.Or(get(secretEndpoint), settings.Endpoint)
	}
	if key == "" {
		return access{}, invalidf("the Secret of a %s:// volume must contain %s", scheme, needed)
	}
	if err := origin.Provider(scheme).CheckKey(key); err != nil {
		return access{}, invalidf("the volume's Secret: %v", err)
	}
	ca, err := addConnection(p, options, secrets)
	return access{ca: ca, identity: digest(string(key)), credentials: auth.Credentials{CloudKey: key}}, err
}
