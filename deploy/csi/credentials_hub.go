package csi

import (
	"strings"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/tenant"
)

// hubTokenFrom returns the Hugging Face token in a Secret.
func hubTokenFrom(secrets map[string]string) (access, error) {
	token := strings.TrimSpace(secrets[secretHubToken])
	switch {
	case !hasSecret(secrets):
		return access{}, invalidf("%s %q requires nodePublishSecretRef", attrAuth, tenant.SourceSecret)
	case token == "":
		return access{}, invalidf("the Secret of an hf:// volume must contain %s", secretHubToken)
	case len(token) > maxSecretBytes || tenant.HasControl(token):
		return access{}, invalidf("%s in the volume's Secret is too long or has a control character", secretHubToken)
	}
	return access{identity: digest(token), credentials: auth.Credentials{HubToken: token}}, nil
}
