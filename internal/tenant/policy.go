// Package tenant decides what a Kubernetes namespace or a local user may ask of a node: which options it may
// set, which endpoints it may name, and where it may use the node's identity.
//
// It performs no I/O. The origin decides what a tenant's own credentials may read; see package auth.
package tenant

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
)

// Values of the authenticationSource attribute.
const (
	SourceDriver = "driver" // the node's identity; the default without a Secret
	SourceSecret = "secret" // the Secret in nodePublishSecretRef; the default if there is a Secret
	SourcePod    = "pod"    // the Pod's service account
)

// Sources lists the credential sources.
var Sources = []string{SourceDriver, SourceSecret, SourcePod}

// Policy is the administrator's restriction on volumes. The zero value allows only read-only
// volumes that have their own credentials and use the daemon's endpoint.
type Policy struct {
	// Sources lists the allowed values of authenticationSource. Empty allows all of them.
	Sources []string
	// NodeIdentity lists the locations that volumes without their own credentials may read with the node's identity.
	// Each rule has the form NAMESPACE=URI. A rule covers the directory URI and everything below it. Either side may be
	// "*".
	NodeIdentity []string
	// NodeWrites lists the locations that volumes may read and write with the node's identity. The rules have the same
	// form as in NodeIdentity. A rule in NodeIdentity alone never allows writes.
	NodeWrites []string
	// Writable lists the namespaces, or "*", whose volumes may write with their own credentials.
	// Writable volumes use the node's staging disk.
	Writable []string
	// CustomCA lists the namespaces, or "*", whose Secrets may contain ca.crt. Each CA bundle gets a separate cached
	// copy of the data. The administrator's mounts and pins do not keep such a copy cached.
	CustomCA []string
	// NodeEndpoint is the daemon's endpoint, if known. Any volume may name it.
	NodeEndpoint string
	// NodePays is true if the node accepts requester-pays charges. If it is false, a volume that uses the node's
	// credentials may not set requesterPays.
	NodePays bool
	// NodeCloudEndpoints holds the daemon's endpoints for gs:// and az://, by scheme. Any volume may name them.
	NodeCloudEndpoints map[string]string
	// AllowEndpoints lists other endpoints that volumes may use, as SCHEME://HOST[:PORT]. A host
	// of the form *.example.com matches all subdomains. The node's credentials are never used there.
	AllowEndpoints []string
	// TokenAudience selects one of the Pod's service account tokens by its audience. If TokenAudience is empty and the
	// Pod has several tokens, the token for AWS is used.
	TokenAudience string
	// STSEndpoint is where service account tokens are exchanged for keys. Empty means AWS in the volume's region.
	STSEndpoint string
	// CADir holds the CA bundles from Secrets. The CSI driver sets it.
	CADir string

	users bool // the tenants are local users, which changes only messages
}

// PolicyFrom returns the policy in cfg.
func PolicyFrom(cfg config.Config) Policy {
	return Policy{
		Sources: cfg.AuthSources, NodeIdentity: cfg.AllowNodeIdentity, NodeWrites: cfg.AllowNodeWrites,
		Writable: cfg.AllowWritable, CustomCA: cfg.AllowCustomCA,
		NodeEndpoint: cfg.Endpoint, AllowEndpoints: cfg.AllowEndpoints, NodePays: cfg.RequesterPays,
		NodeCloudEndpoints: cloudEndpoints(cfg),
		TokenAudience:      cfg.TokenAudience, STSEndpoint: cfg.STSEndpoint,
	}
}

// Audience returns the preferred audience of service account tokens.
func (p Policy) Audience() string { return cmp.Or(p.TokenAudience, "sts.amazonaws.com") }

// Validate reports an invalid setting as a *[config.Error].
func (p Policy) Validate() error {
	for _, source := range p.Sources {
		if !slices.Contains(Sources, source) {
			return &config.Error{What: fmt.Sprintf("unknown credential source %q", source),
				Where: "--auth-sources", Do: "use " + strings.Join(Sources, ", ")}
		}
	}
	rulesByFlag := map[string][]string{
		"--allow-node-identity": p.NodeIdentity,
		"--allow-node-writes":   p.NodeWrites,
	}
	for flag, rules := range rulesByFlag {
		for _, text := range rules {
			if _, err := parseRule(text); err != nil {
				return &config.Error{What: fmt.Sprintf("invalid rule %q: %v", text, err),
					Where: flag, Do: "use the form team=s3://bucket/prefix/"}
			}
		}
	}
	for flag, namespaces := range map[string][]string{"--allow-writable": p.Writable, "--allow-custom-ca": p.CustomCA} {
		for _, namespace := range namespaces {
			if !namespacePattern.MatchString(namespace) {
				return &config.Error{What: fmt.Sprintf("invalid namespace %q", namespace),
					Where: flag, Do: "use the name of a namespace, or *"}
			}
		}
	}
	for _, e := range p.AllowEndpoints {
		if _, err := canonicalEndpoint(strings.Replace(e, "://*.", "://", 1)); err != nil {
			return &config.Error{What: err.Error(), Where: "--allow-endpoint"}
		}
		if strings.HasPrefix(strings.ToLower(e), "http://*") { // wildcards match only public addresses
			return &config.Error{What: e + " allows unauthenticated servers on public networks",
				Where: "--allow-endpoint", Do: "use https, or list each host"}
		}
	}
	u, err := url.Parse(p.STSEndpoint)
	if p.STSEndpoint != "" && (err != nil || u.User != nil || !endpointPattern.MatchString(u.Scheme+"://"+u.Host)) {
		return &config.Error{What: "invalid URL", Where: "--sts-endpoint", Do: "use the form https://sts.example.com"}
	}
	return nil
}

// A Request describes what a tenant wants to mount.
type Request struct {
	Namespace      string            // a Kubernetes namespace, or the ID of a local user
	URI            string            // a result of [CanonicalURI]
	Options        map[string]string // accepted by [CheckOptions]; writable is "true" or absent
	OwnCredentials bool              // the tenant supplies credentials
	CustomCA       bool              // the tenant supplies a CA bundle
}

// Check returns an *[Error] if the policy does not allow r. It also rewrites the endpoint in r.Options in canonical
// form. For a file:// URI, dir is the directory that the tenant must stay within, or "" if there is no such limit.
func (p Policy) Check(r Request) (dir string, err error) {
	// Anonymous requests need a rule too: a bucket may trust the node's network address.
	if !r.OwnCredentials {
		dir, err = p.checkRules(r)
		if err != nil {
			return "", err
		}
	}
	anonymous, _ := strconv.ParseBool(r.Options["anonymous"]) // false is the stricter case
	nodeCredentials := !r.OwnCredentials && !anonymous
	pays, _ := strconv.ParseBool(r.Options["requesterPays"]) // the node rejects other values
	if pays && nodeCredentials && !p.NodePays {
		return "", deniedf("%s may not accept requester-pays charges for the node's account: "+
			"give the %s its own credentials, or omit the option", p.tenant(r.Namespace), p.noun())
	}
	if r.Options["sse"] == config.SSEBucket && !r.OwnCredentials {
		return "", deniedf("%s may not decline the node's encryption with the node's identity: "+
			"give the %s its own credentials, or omit the option \"sse\"", p.tenant(r.Namespace), p.noun())
	}
	if IsCloud(r.URI) {
		return dir, cmp.Or(p.checkCloudEndpoint(Scheme(r.URI), r.Options, nodeCredentials), p.checkNamespace(r))
	}
	return dir, cmp.Or(p.checkEndpoint(r.Options, nodeCredentials), p.checkNamespace(r))
}

// checkRules authorizes the node's identity for every location that r names.
func (p Policy) checkRules(r Request) (dir string, err error) {
	prefix, err := p.checkNodeIdentity(r.Namespace, r.URI, r.Options["writable"] == "true")
	if err != nil {
		return "", err
	}
	if manifest, ok := r.Options["snapshot"]; ok {
		manifest, err = CanonicalURI(manifest)
		if err != nil {
			return "", err
		}
		if _, err := p.checkNodeIdentity(r.Namespace, manifest, false); err != nil {
			return "", err
		}
	}
	if dir, ok := strings.CutPrefix(prefix, "file://"); ok {
		return path.Clean(dir), nil
	}
	return "", nil
}

// checkNamespace authorizes the features that can affect other tenants.
func (p Policy) checkNamespace(r Request) error {
	listed := func(list []string) bool { return slices.Contains(list, "*") || slices.Contains(list, r.Namespace) }
	switch {
	case r.Options["writable"] == "true" && r.OwnCredentials && !listed(p.Writable):
		return deniedf("%s may not use writable %ss: add it to %s",
			p.tenant(r.Namespace), p.noun(), p.setting("allow-writable"))
	case r.CustomCA && !listed(p.CustomCA):
		return deniedf("namespace %q may not supply ca.crt: move the certificate to "+
			"the chart's origin.caConfigMap, or add the namespace to the chart value "+
			"csi.config.allowCustomCa (--allow-custom-ca)", r.Namespace)
	}
	return nil
}

// A rule allows a namespace to access a URI with the node's identity.
type rule struct {
	namespace string // or "*"
	prefix    string // ends in a slash; empty matches every URI
}

// covers reports whether r allows a canonical URI.
func (r rule) covers(uri string) bool {
	if IsHub(r.prefix) {
		return IsHub(uri) && hubRuleCovers(r.prefix, uri)
	}
	return strings.HasPrefix(strings.TrimSuffix(uri, "/")+"/", r.prefix)
}

var namespacePattern = regexp.MustCompile(`^(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$`)

// IsNamespace reports whether name has the form of a Kubernetes namespace name. It returns false for the wildcard "*".
func IsNamespace(name string) bool { return name != "*" && namespacePattern.MatchString(name) }

func parseRule(text string) (rule, error) {
	namespace, uri, _ := strings.Cut(text, "=")
	switch {
	case !namespacePattern.MatchString(namespace):
		return rule{}, errors.New("the left side must be a namespace or *")
	case uri == "*":
		return rule{namespace: namespace}, nil
	case strings.Contains(uri, "*"):
		return rule{}, errors.New("a URI is a prefix and cannot contain *")
	case IsHub(uri):
		prefix, err := parseHubRule(uri)
		return rule{namespace: namespace, prefix: prefix}, err
	}
	uri, err := CanonicalURI(uri)
	return rule{namespace: namespace, prefix: strings.TrimSuffix(uri, "/") + "/"}, err
}

// checkNodeIdentity returns the prefix of the broadest rule that lets namespace access uri.
func (p Policy) checkNodeIdentity(namespace, uri string, write bool) (string, error) {
	rules := slices.Concat(p.NodeIdentity, p.NodeWrites)
	verb := "read"
	setting := "allow-node-identity"
	if write {
		rules = p.NodeWrites
		verb = "write to"
		setting = "allow-node-writes"
	}
	var prefixes []string
	for _, text := range rules {
		r, err := parseRule(text)
		if err == nil && (r.namespace == "*" || r.namespace == namespace) && r.covers(uri) {
			prefixes = append(prefixes, r.prefix)
		}
	}
	if len(prefixes) > 0 {
		return slices.Min(prefixes), nil
	}
	return "", deniedf("%s may not %s %s with the node's identity: "+
		"give the %s its own credentials, or add %q to %s",
		p.tenant(namespace), verb, uri, p.noun(), cmp.Or(namespace, "*")+"="+uri, p.setting(setting))
}

// checkEndpoint authorizes the endpoint option, if set, and makes it canonical.
func (p Policy) checkEndpoint(options map[string]string, nodeCredentials bool) error {
	endpoint, ok := options["endpoint"]
	if !ok {
		return nil
	}
	endpoint, err := canonicalEndpoint(endpoint)
	if err != nil {
		return invalidf("%v", err)
	}
	options["endpoint"] = endpoint
	equal := func(e string) bool {
		e, _ = canonicalEndpoint(e)
		return e == endpoint
	}
	switch {
	case equal(p.NodeEndpoint):
	case nodeCredentials:
		return invalidf("the node's credentials cannot be used at endpoint %s: "+
			"give the %s its own credentials or remove the endpoint", endpoint, p.noun())
	case slices.ContainsFunc(p.AllowEndpoints, equal):
	case slices.ContainsFunc(p.AllowEndpoints, func(e string) bool { return matchesWildcard(e, endpoint) }):
		options["refuseLocal"] = "true" // a tenant may control what the subdomain resolves to
	default:
		return invalidf("endpoint %s is not allowed: add it to %s", endpoint, p.setting("allow-endpoint"))
	}
	return nil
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

// matchesWildcard reports whether a canonical endpoint matches SCHEME://*.DOMAIN[:PORT].
func matchesWildcard(pattern, endpoint string) bool {
	parent, err := canonicalEndpoint(strings.Replace(pattern, "://*.", "://", 1))
	scheme, domain, _ := strings.Cut(parent, "://")
	return err == nil && strings.Contains(pattern, "://*.") &&
		strings.HasPrefix(endpoint, scheme+"://") && strings.HasSuffix(endpoint, "."+domain)
}

var endpointPattern = regexp.MustCompile(`^https?://([a-z0-9_.-]+|\[[0-9a-f:.]+\])(:[0-9]+)?$`)

// canonicalEndpoint returns endpoint in lower case without a default port or trailing slash. Its
// error does not quote the input, which may contain a password.
func canonicalEndpoint(endpoint string) (string, error) {
	endpoint = strings.TrimSuffix(strings.ToLower(endpoint), "/")
	if !endpointPattern.MatchString(endpoint) {
		return "", errors.New("an endpoint must have the form http[s]://HOST[:PORT]")
	}
	if strings.HasPrefix(endpoint, "https:") {
		return strings.TrimSuffix(endpoint, ":443"), nil
	}
	return strings.TrimSuffix(endpoint, ":80"), nil
}

func cloudEndpoints(cfg config.Config) map[string]string {
	endpoints := make(map[string]string)
	for _, scheme := range chunk.CloudSchemes {
		endpoints[scheme] = cfg.EndpointOf(scheme)
	}
	return endpoints
}
