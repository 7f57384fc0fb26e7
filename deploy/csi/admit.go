package csi

import (
	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/control"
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
		TokenAudience: cfg.TokenAudience, STSEndpoint: cfg.STSEndpoint,
	}
}

// An Admission is the access to an origin that a [Policy] grants to a namespace.
type Admission struct {
	control.MountRequest        // without Dir
	CA                   string // PEM certificates from the Secret, if any
}

// Admit applies the checks of NodePublishVolume to a volume in namespace that has the given
// attributes and Secret data. It performs no I/O. [ToStatus] gives the gRPC code of its errors.
func (p Policy) Admit(namespace string, attributes, secrets map[string]string) (Admission, error) {
	if namespace == "*" || !namespacePattern.MatchString(namespace) {
		return Admission{}, invalidf("invalid namespace %q", namespace)
	}
	spec, err := parseAttributes(&csi.NodePublishVolumeRequest{VolumeContext: attributes})
	if err != nil {
		return Admission{}, err
	}
	if source, _ := p.source(attributes, secrets); source == authPod {
		return Admission{}, ErrPodIdentity
	}
	spec.namespace = namespace
	if err := p.admit(&spec, attributes, secrets); err != nil {
		return Admission{}, err
	}
	delete(spec.options, "caFile") // exists only for mounts
	options, err := complete(spec.options, "")
	if err != nil {
		return Admission{}, err
	}
	return Admission{CA: spec.access.ca, MountRequest: control.MountRequest{
		URI: spec.uri, Options: options, Credentials: spec.access.credentials,
		Tenant: control.Tenant{Name: tenantName(namespace), Dir: spec.access.dir},
	}}, nil
}

func tenantName(namespace string) string { return "namespace/" + namespace }
