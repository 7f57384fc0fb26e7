package config

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// schemeOptions lists the options that apply to only one object store, by flag name. The endpoint is first.
var schemeOptions = map[string][]string{
	chunk.SchemeS3:    {"endpoint", "region", "addressing", "requester-pays", "credentials-file", "profile"},
	chunk.SchemeGCS:   {"gcs-endpoint"},
	chunk.SchemeAzure: {"azure-endpoint"},
}

// IsObjectStoreURI reports whether text starts with s3://, gs:// or az://.
func IsObjectStoreURI(text string) bool {
	scheme, _, found := strings.Cut(text, "://")
	return found && schemeOptions[scheme] != nil
}

func endpointField(scheme string) field {
	f, _ := lookup(schemeOptions[scheme][0])
	return f
}

// EndpointKey returns the YAML key of the endpoint option for scheme, which must be "s3", "gs" or "az".
func EndpointKey(scheme string) string { return endpointField(scheme).key() }

// EndpointOf returns the configured endpoint for scheme, which must be "s3", "gs" or "az".
func (c Config) EndpointOf(scheme string) string { return endpointField(scheme).value(&c).String() }

// AttributesFor returns the [Resolved.Attributes] to send with a request for u. If u is in an object store, options for
// other object stores are omitted, such as --region for gs://. A configuration file or the environment may set such an
// option for all commands, but setting it with a flag yields an *[Error].
func (r Resolved) AttributesFor(u URI) (map[string]string, error) {
	attributes := r.Attributes()
	own := schemeOptions[u.Scheme()]
	if own == nil {
		return attributes, nil
	}
	for _, f := range fields() {
		for scheme, names := range schemeOptions {
			if scheme == u.Scheme() || !slices.Contains(names, f.name) {
				continue
			}
			if r.Source(f.name).Kind == "flag" {
				return nil, &Error{
					What: fmt.Sprintf("--%s applies only to %s://", f.name, scheme),
					Do:   fmt.Sprintf("remove it; the endpoint of %s:// is --%s", u.Scheme(), own[0]),
				}
			}
			delete(attributes, f.key())
		}
	}
	return attributes, nil
}

// checkClouds validates the endpoints of gs:// and az://.
func checkClouds(c Config) *problem {
	for _, scheme := range chunk.CloudSchemes {
		f := endpointField(scheme)
		endpoint := c.EndpointOf(scheme)
		if endpoint == "" {
			continue
		}
		form := "https://HOST[:PORT]"
		maxPathElements := 0
		if scheme == chunk.SchemeAzure {
			form += "[/ACCOUNT]"
			maxPathElements = 1
		}
		u, err := url.Parse(endpoint)
		isURL := err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != ""
		if !isURL || u.User != nil || strings.ContainsAny(endpoint, "?#") ||
			strings.Count(strings.TrimRight(u.Path, "/"), "/") > maxPathElements {
			withoutQuery, _, _ := strings.Cut(f.masked(endpoint), "?") // which may be a signature
			return &problem{[]string{f.name}, fmt.Sprintf("%q is not an endpoint", withoutQuery), "use only " + form}
		}
	}
	return nil
}
