package mount

import (
	"context"
	"fmt"
	"strings"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
)

// An Archive is the bucket prefix that receives a copy of the changes to a file:// mount. The mounted directory needs
// no credentials, so the credentials and origin options of the mount request apply to the archive.
type Archive struct {
	Bucket    objstore.Bucket
	Prefix    string // empty, or ends in a slash
	Principal *auth.Principal
}

// locateArchive returns the archive that opts name for a mount of uri, or nil if there is none.
func locateArchive(opts config.Config, uri config.URI) (*Archive, error) {
	if opts.Archive == "" {
		return nil, nil
	}
	if uri.Dir == "" {
		return nil, &config.Error{
			What: fmt.Sprintf("only a file:// mount can have an archive, and %s is not one", uri),
			Do:   "remove the option",
		}
	}
	target, _ := config.ParseURI(opts.Archive) // validated with the options
	bucket, prefix, err := auth.Locate(opts, target)
	if prefix != "" {
		prefix = strings.TrimSuffix(prefix, "/") + "/"
	}
	return &Archive{Bucket: bucket, Prefix: prefix}, err
}

// An authenticator is [auth.Authorizer.Authenticate] or [auth.Authorizer.Restore].
type authenticator func(context.Context, config.Config, auth.Credentials, objstore.Bucket) (*auth.Principal, error)

// authenticate sets the principals of m and its archive, and replaces each bucket with the principal's scoped bucket.
func (m *Mount) authenticate(ctx context.Context, authenticate authenticator, creds auth.Credentials) (err error) {
	if a := m.Archive; a != nil {
		a.Principal, err = authenticate(ctx, m.Options, creds, a.Bucket)
		if err != nil {
			return err
		}
		a.Principal.SetTenant(m.Tenant)
		a.Bucket = a.Principal.Bucket()
		creds = auth.Credentials{}
	}
	m.Principal, err = authenticate(ctx, m.Options, creds, m.Bucket)
	if err != nil {
		return err
	}
	m.Principal.SetTenant(m.Tenant)
	m.Bucket = m.Principal.Bucket()
	return nil
}

// credentialed returns the bucket and the principal to which the credentials of the request apply.
func (m *Mount) credentialed() (objstore.Bucket, *auth.Principal) {
	if m.Archive != nil {
		return m.Archive.Bucket, m.Archive.Principal
	}
	return m.Bucket, m.Principal
}

// ReleaseCredentials closes the principals of m and its archive. It is safe to call if authentication did not finish.
func (m *Mount) ReleaseCredentials() {
	if m.Principal != nil {
		m.Principal.Close()
	}
	if m.Archive != nil && m.Archive.Principal != nil {
		m.Archive.Principal.Close()
	}
}
