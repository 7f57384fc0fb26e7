package httpio

import (
	"net/url"
	"strings"
)

// ParseEndpoint returns an endpoint URL with a lower-case host, and without a default port or trailing
// slash. A malformed one yields [objstore.ErrInvalid].
func ParseEndpoint(endpoint string) (*url.URL, error) {
	u, err := url.Parse(endpoint)
	if err != nil {
		return nil, invalid("endpoint %q: must be a URL such as https://s3.example.com", endpoint)
	}
	host := strings.ToLower(u.Hostname())
	switch {
	case u.Scheme != "http" && u.Scheme != "https":
		return nil, invalid("endpoint %q: must begin with http:// or https://", endpoint)
	case host == "":
		return nil, invalid("endpoint %q: has no host", endpoint)
	case u.User != nil:
		return nil, invalid("endpoint of host %q: must not contain a user; use the credential settings", host)
	case u.RawQuery != "" || u.Fragment != "":
		return nil, invalid("endpoint %q: must not have a query", endpoint)
	}
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	port := u.Port()
	isDefault := (u.Scheme == "http" && port == "80") || (u.Scheme == "https" && port == "443")
	if port != "" && !isDefault {
		host += ":" + port
	}
	return &url.URL{Scheme: u.Scheme, Host: host, Path: strings.TrimRight(u.Path, "/")}, nil
}
