package csi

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

	"google.golang.org/grpc/codes"

	"github.com/shardwell/shardwell/internal/config"
)

// Values of the authenticationSource attribute.
const (
	authDriver = "driver" // the node's identity; the default without a Secret
	authSecret = "secret" // nodePublishSecretRef; the default with one
	authPod    = "pod"    // the Pod's service account
)

var sources = []string{authDriver, authSecret, authPod}

// Policy is the administrator's restriction on volumes. The zero value allows only read-only
// volumes that have their own credentials and use the daemon's endpoint.
type Policy struct {
	// Sources lists the allowed values of authenticationSource. Empty allows all of them.
	Sources []string
	// NodeIdentity lists what volumes without credentials may read, as NAMESPACE=URI. A rule
	// covers the directory URI and everything below it. Either side may be "*".
	NodeIdentity []string
	// NodeWrites is like NodeIdentity for writable volumes, to which NodeIdentity does not apply.
	NodeWrites []string
	// Writable lists the namespaces, or "*", whose volumes may write with their own credentials.
	// Writable volumes use the node's staging disk.
	Writable []string
	// CustomCA lists the namespaces, or "*", whose Secrets may contain ca.crt. Each CA bundle has
	// its own copy of the cached data, to which the administrator's mounts and pins do not apply.
	CustomCA []string
	// NodeEndpoint is the daemon's endpoint, if known. Any volume may name it.
	NodeEndpoint string
	// NodeCloudEndpoints has the same for gs:// and az://, by scheme.
	NodeCloudEndpoints map[string]string
	// AllowEndpoints lists other endpoints that volumes may use, as SCHEME://HOST[:PORT]. A host
	// of the form *.example.com matches all subdomains. The node's credentials are never used there.
	AllowEndpoints []string
	// TokenAudience selects the service account token. Empty means the only one, or that for AWS.
	TokenAudience string
	// STSEndpoint exchanges service account tokens. Empty means AWS in the volume's region.
	STSEndpoint string

	caDir string // holds the CA bundles from Secrets
	users bool   // the tenants are local users, which changes only messages
}

// Validate reports an invalid setting as a *[config.Error].
func (p Policy) Validate() error {
	for _, source := range p.Sources {
		if !slices.Contains(sources, source) {
			return &config.Error{What: fmt.Sprintf("unknown credential source %q", source),
				Where: "--auth-sources", Do: "use " + strings.Join(sources, ", ")}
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

// admitURI is like admit, but authorizes only spec.uri.
func (p Policy) admitURI(spec *volumeSpec, context, secrets map[string]string) error {
	source, err := p.source(context, secrets)
	if err != nil {
		return err
	}
	anonymous, err := strconv.ParseBool(cmp.Or(spec.options["anonymous"], "false"))
	if !anonymous {
		delete(spec.options, "anonymous") // must not enable credentials on an anonymous node
	}
	switch {
	case err != nil:
		return invalidf(`volume attribute "anonymous" must be true or false`)
	case source == authDriver:
		// Anonymous volumes need a rule too: a bucket may trust the node's network address.
		var prefix string
		prefix, err = p.checkNodeIdentity(spec.namespace, spec.uri, spec.options["writable"] == "true")
		if dir, ok := strings.CutPrefix(prefix, "file://"); ok {
			spec.access.dir = path.Clean(dir)
		}
		if err == nil {
			err = p.checkHubCache(spec)
		}
		if manifest, ok := spec.options["snapshot"]; ok && err == nil {
			manifest, err = canonicalURI(manifest)
			if err == nil {
				_, err = p.checkNodeIdentity(spec.namespace, manifest, false)
			}
		}
	case source == authSecret && isHub(spec.uri):
		spec.access, err = hubTokenFrom(secrets)
	case source == authSecret && isCloud(spec.uri) && !anonymous:
		spec.access, err = p.fromCloudSecret(schemeOf(spec.uri), spec.options, secrets)
	case isCloud(spec.uri):
		return invalidf("a %s:// volume can use a Secret or the node's identity, or be anonymous", schemeOf(spec.uri))
	case anonymous || !isS3(spec.uri):
		return invalidf("%s %q requires an s3:// volume that is not anonymous", attrAuth, source)
	case source == authSecret:
		spec.access, err = p.fromSecret(spec.options, secrets)
	default:
		spec.access, err = p.fromPod(context[attrRole], context, secrets)
	}
	if err != nil {
		return err
	}
	spec.access.source = source
	nodeCredentials := source == authDriver && !anonymous
	if isCloud(spec.uri) {
		return cmp.Or(p.checkCloudEndpoint(schemeOf(spec.uri), spec.options, nodeCredentials), p.checkNamespace(spec))
	}
	return cmp.Or(p.checkEndpoint(spec.options, nodeCredentials), p.checkNamespace(spec))
}

// checkNamespace authorizes the features that can affect other tenants.
func (p Policy) checkNamespace(spec *volumeSpec) error {
	listed := func(list []string) bool { return slices.Contains(list, "*") || slices.Contains(list, spec.namespace) }
	switch {
	case spec.options["writable"] == "true" && spec.access.source != authDriver && !listed(p.Writable):
		return errorf(codes.PermissionDenied, "%s may not use writable %ss: add it to %s",
			p.tenant(spec.namespace), p.noun(), p.setting("allow-writable"))
	case spec.access.ca != "" && !listed(p.CustomCA):
		return errorf(codes.PermissionDenied, "namespace %q may not supply %s: move the certificate to "+
			"the chart's origin.caConfigMap, or add the namespace to the chart value "+
			"csi.config.allowCustomCa (--allow-custom-ca)", spec.namespace, secretCA)
	}
	return nil
}

// source returns the volume's credential source.
func (p Policy) source(context, secrets map[string]string) (string, error) {
	source := cmp.Or(context[attrAuth], authDriver)
	if context[attrAuth] == "" && hasSecret(secrets) {
		source = authSecret
	}
	switch {
	case !slices.Contains(sources, source):
		return "", invalidf("volume attribute %q is %q: use driver, secret or pod", attrAuth, source)
	case source != authSecret && hasSecret(secrets):
		return "", invalidf("%s %q does not use nodePublishSecretRef: remove one", attrAuth, source)
	case source != authPod && context[attrRole] != "":
		return "", invalidf("volume attribute %q requires %s %q", attrRole, attrAuth, authPod)
	case len(p.Sources) > 0 && !slices.Contains(p.Sources, source):
		return "", invalidf("%s %q is disabled: the chart value csi.config.authSources allows %s",
			attrAuth, source, strings.Join(p.Sources, ", "))
	}
	return source, nil
}

// A rule allows a namespace to access a URI with the node's identity.
type rule struct {
	namespace string // or "*"
	prefix    string // ends in a slash; empty matches every URI
}

// covers reports whether r allows a canonical URI.
func (r rule) covers(uri string) bool {
	if isHub(r.prefix) {
		return isHub(uri) && hubRuleCovers(r.prefix, uri)
	}
	return strings.HasPrefix(strings.TrimSuffix(uri, "/")+"/", r.prefix)
}

var namespacePattern = regexp.MustCompile(`^(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$`)

func parseRule(text string) (rule, error) {
	namespace, uri, _ := strings.Cut(text, "=")
	switch {
	case !namespacePattern.MatchString(namespace):
		return rule{}, errors.New("the left side must be a namespace or *")
	case uri == "*":
		return rule{namespace: namespace}, nil
	case strings.Contains(uri, "*"):
		return rule{}, errors.New("a URI is a prefix and cannot contain *")
	case isHub(uri):
		prefix, err := parseHubRule(uri)
		return rule{namespace: namespace, prefix: prefix}, err
	}
	uri, err := canonicalURI(uri)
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
	return "", errorf(codes.PermissionDenied, "%s may not %s %s with the node's identity: "+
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
