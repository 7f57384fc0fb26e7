package csi

import (
	"cmp"
	"encoding/json"
	"maps"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// ErrPodIdentity reports that a volume uses a Pod's service account, whose token only the node
// driver receives.
var ErrPodIdentity = invalidf("%s %q provides credentials only to a Pod's mount: use a Secret", attrAuth, authPod)

// PolicyFrom returns the policy in cfg.
func PolicyFrom(cfg config.Config) Policy {
	return Policy{
		Sources: cfg.AuthSources, NodeIdentity: cfg.AllowNodeIdentity, NodeWrites: cfg.AllowNodeWrites,
		Writable: cfg.AllowWritable, CustomCA: cfg.AllowCustomCA,
		NodeEndpoint: cfg.Endpoint, AllowEndpoints: cfg.AllowEndpoints,
		NodeCloudEndpoints: map[string]string{chunk.SchemeGCS: cfg.GCSEndpoint, chunk.SchemeAzure: cfg.AzureEndpoint},
		TokenAudience:      cfg.TokenAudience, STSEndpoint: cfg.STSEndpoint,
	}
}

// Admit applies the checks of NodePublishVolume to a volume in namespace that has the given
// attributes and Secret data. It performs no I/O. [ToStatus] gives the gRPC code of its errors.
func (p Policy) Admit(namespace string, attributes, secrets map[string]string) (kubernetes.Access, error) {
	if namespace == "*" || !namespacePattern.MatchString(namespace) {
		return kubernetes.Access{}, invalidf("invalid namespace %q", namespace)
	}
	spec, err := parseAttributes(&csi.NodePublishVolumeRequest{VolumeContext: attributes, Secrets: secrets})
	if err != nil {
		return kubernetes.Access{}, err
	}
	spec.namespace = namespace
	switch source, _ := p.source(attributes, secrets); {
	case spec.options[optArchive] != "": // only mounts use an archive
		err = p.admitDirectory(&spec)
	case source == authPod && secrets[kubeTokens] == "":
		err = ErrPodIdentity
	default:
		err = p.admit(&spec, attributes, secrets)
	}
	if err != nil {
		return kubernetes.Access{}, err
	}
	delete(spec.options, "caFile") // exists only for mounts
	options, err := complete(spec.options, "")
	if err != nil {
		return kubernetes.Access{}, err
	}
	return kubernetes.Access{
		URI: spec.uri, Options: options, Credentials: spec.access.credentials, CA: spec.access.ca,
		Tenant: auth.Tenant{Name: tenantName(namespace), Dir: spec.access.dir},
	}, nil
}

// AdmitToken is like [Policy.Admit] with the token of a service account in place of a Secret. The
// token must be issued for [Policy.Audience]. [ToStatus] gives the gRPC code of its errors.
func (p Policy) AdmitToken(
	namespace string, attributes map[string]string, account, token string,
) (kubernetes.Access, error) {
	attributes = maps.Clone(attributes)
	attributes[kubeNamespace], attributes[kubeServiceAcct] = namespace, account
	tokens, _ := json.Marshal(map[string]map[string]string{p.Audience(): {"token": token}}) // cannot fail
	return p.Admit(namespace, attributes, map[string]string{kubeTokens: string(tokens)})
}

// Audience returns the preferred audience of service account tokens.
func (p Policy) Audience() string { return cmp.Or(p.TokenAudience, defaultAudience) }

func tenantName(namespace string) string { return "namespace/" + namespace }
