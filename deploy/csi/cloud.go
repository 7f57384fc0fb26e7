package csi

import (
	"cmp"
	"maps"
	"strings"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore/azure"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/origin"
)

// secretGoogleKey holds the key file of a service account. The keys for Azure are the names of the
// variables in [azure.ReadSettings].
const secretGoogleKey = "key.json"

// cloudOptions lists the options in s3Options that gs:// and az:// volumes may also set.
var cloudOptions = []string{"anonymous", "endpoint", "snapshot"}

func schemeOf(uri string) string {
	scheme, _, _ := strings.Cut(uri, "://")
	return scheme
}

func isCloud(uri string) bool { return origin.Provider(schemeOf(uri)) != nil }

// fromCloudSecret is like fromSecret for a gs:// or az:// volume. An Azure account selects an endpoint, to
// which the policy applies as to any other.
func (p Policy) fromCloudSecret(scheme string, options, secrets map[string]string) (access, error) {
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
	ca, err := p.addConnection(options, secrets)
	return access{ca: ca, identity: digest(string(key)), credentials: auth.Credentials{CloudKey: key}}, err
}

// checkCloudEndpoint is like checkEndpoint for a gs:// or az:// volume. It moves the endpoint to the option
// that the daemon has for that scheme.
func (p Policy) checkCloudEndpoint(scheme string, options map[string]string, nodeCredentials bool) error {
	endpoint, ok := options["endpoint"]
	if !ok {
		return nil
	}
	u, err := cloud.Config{Scheme: scheme, Endpoint: endpoint}.URL()
	if err != nil { // it may quote a signature
		return invalidf("an endpoint must have the form http[s]://HOST[:PORT], for Azure with an optional /ACCOUNT")
	}
	own, err := cloud.Config{Scheme: scheme, Endpoint: p.NodeCloudEndpoints[scheme]}.URL()
	if err != nil || *own != *u {
		p.NodeEndpoint = "" // it is that of S3
		options["endpoint"] = u.Scheme + "://" + u.Host
		if err := p.checkEndpoint(options, nodeCredentials); err != nil {
			return err
		}
	}
	delete(options, "endpoint")
	options[config.EndpointKey(scheme)] = u.String()
	return nil
}
