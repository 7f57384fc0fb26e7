package kubernetes

import (
	"cmp"
	"context"
	"strings"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
)

// An Access names a directory at an origin, with the options and credentials that a tenant uses for it. The client must
// check an Access against the administrator's policy before sending it.
type Access struct {
	URI         string
	Options     map[string]string // must pass auth.ParseRemote
	Credentials auth.Credentials  // zero for the node's identity
	Tenant      auth.Tenant
	CA          string // PEM certificates; replaces the option caFile
}

// Endpoint returns the S3, GCS or Azure endpoint in a's options, or "" if a uses the node's endpoint.
func (a Access) Endpoint() string {
	return cmp.Or(a.Options["endpoint"], a.Options["gcsEndpoint"], a.Options["azureEndpoint"])
}

// A Directory is an origin directory that [Access.Open] has located and authenticated.
type Directory struct {
	Principal *auth.Principal
	Options   config.Config
	Prefix    string // in Principal.Bucket; empty or ends in a slash
}

// Open authenticates a with the same checks as a mount. node is the node's configuration. The
// caller must close the directory's Principal. Invalid options yield a [config.Error]; other errors
// are those of [auth.Authorizer.Authenticate].
func (a Access) Open(ctx context.Context, node config.Config, authorizer *auth.Authorizer) (d Directory, err error) {
	remote, err := auth.ParseRemote(node.DefaultsFor(a.URI), a.Options, a.CA)
	if err != nil {
		return d, err
	}
	uri, err := config.ParseURI(a.URI)
	if err != nil {
		return d, err
	}
	d.Options, err = remote.Apply(node, a.Credentials)
	if err != nil {
		return d, err
	}
	d.Options, err = auth.Confine(d.Options, uri, a.Tenant.Dir)
	if err != nil {
		return d, err
	}
	bucket, prefix, err := auth.Locate(d.Options, uri)
	if err != nil {
		return d, err
	}
	if prefix != "" {
		d.Prefix = strings.TrimSuffix(prefix, "/") + "/"
	}
	d.Principal, err = authorizer.Authenticate(ctx, d.Options, a.Credentials, bucket)
	if err == nil {
		d.Principal.SetTenant(a.Tenant.Name)
	}
	return d, err
}
