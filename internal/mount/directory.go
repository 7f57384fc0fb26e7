package mount

import (
	"context"
	"errors"
	"os"
	"path"
	"time"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/dir"
)

// writableStatusAge lets the attributes that a writable mount gets for a lookup serve the rest of that system call.
const writableStatusAge = time.Second

// directoryConfig returns how m treats the permissions and links of its directory origin.
func (m *Mount) directoryConfig() *fuse.Directory {
	o := m.Options
	defaults := config.Default()
	isAdmins := m.Tenant == ""
	hasOwnIDs := o.UID == os.Geteuid() && o.GID == os.Getegid()
	d := &fuse.Directory{
		Inspector:        dir.Inspect(m.Bucket.Origin),
		SetsOwners:       isAdmins,
		ShowsModes:       isAdmins && hasOwnIDs && o.FileMode == defaults.FileMode && o.DirMode == defaults.DirMode,
		ChecksCallers:    isAdmins && o.AllowOther,
		HidesUpwardLinks: !isAdmins && !o.Writable,
		IsPending:        journal.IsPending,
	}
	// With other modes, the kernel could not cache the real owners, which a read-only mount needs for its speed.
	d.ShowsOwners = d.ShowsModes || (isAdmins && hasOwnIDs && o.Writable)
	d.LookupAge, d.OpenAge = o.Consistency.MaxAge()
	switch {
	case o.Writable:
		d.LookupAge = writableStatusAge
	case o.Consistency.Mode == config.ConsistencyImmutable: // permissions change even if content does not
		d.LookupAge = time.Duration(o.AuthTTL)
		d.OpenAge = d.LookupAge
	default:
		d.VersionsFollowModes = d.OpenAge > 0
	}
	return d
}

// applyFilePermissions makes a mount of a directory origin obey the permissions there. Such an origin has no
// credentials that could limit access. A tenant gets what [dir.TenantView] allows. Other mounts are unchanged.
func (m *Mount) applyFilePermissions(c *fuse.Config) {
	if m.Bucket.Name != "" {
		return
	}
	c.Directory = m.directoryConfig()
	if m.Tenant == "" {
		return
	}
	d := tenantDirectory{c.Metadata, m.Bucket.Origin}
	c.Metadata = d
	c.CheckRead = func(key, etag string) error {
		if etag == "" {
			return d.check(dir.TenantView.CheckRead, key)
		}
		return d.check(func(v dir.TenantView, key string) error { return v.CheckVersion(key, etag) }, key)
	}
}

// A tenantDirectory hides the names that a tenant may not see.
type tenantDirectory struct {
	metadata objstore.Metadata
	origin   string
}

func (d tenantDirectory) check(check func(dir.TenantView, string) error, key string) error {
	view, err := dir.ViewForTenant(d.origin)
	if err != nil {
		return err
	}
	return check(view, key)
}

func (d tenantDirectory) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	if err := d.check(dir.TenantView.CheckLookup, key); err != nil {
		return objstore.Info{}, 0, err
	}
	return d.metadata.Head(ctx, q, key)
}

func (d tenantDirectory) List(
	ctx context.Context, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	// A mount shows programs only the names of delimited listings. It asks for one name to learn whether a directory
	// exists, and lists a tree only to prefetch or rename it.
	check := dir.TenantView.CheckLookup
	key := req.Prefix
	if req.Delimiter != "" && req.Limit != 1 {
		check = dir.TenantView.CheckRead
		key, _ = path.Split(req.Prefix)
	}
	if err := d.check(check, key); err != nil && !errors.Is(err, objstore.ErrNotExist) {
		return objstore.Page{}, 0, err
	}
	return d.metadata.List(ctx, q, req)
}
