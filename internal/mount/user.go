package mount

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
)

// maxUserMounts limits the mounts per local user, so that a few users cannot exhaust the node's limit, maxMounts.
const maxUserMounts = 64

// checkUser returns an error if a local user may not mount on m.Dir. It runs before the directory is reserved, so that
// a user cannot hold up requests for other users' directories.
func (mgr *Manager) checkUser(m *Mount) error {
	if m.User == nil {
		return nil
	}
	err := m.User.CheckMountPoint(m.Dir)
	if err == nil {
		return nil
	}
	_, known := mgr.table.lookup(m.Dir)
	entry, _, _ := fuse.MountOn(m.Dir) // the request is refused if the table is unreadable
	if known && entry.MountedBy(m.User.UID) {
		return nil // a repeated request, which is compared with the existing mount
	}
	return err
}

// userCounts holds the mounts of users, including those that are being created or ended.
type userCounts struct {
	mu   sync.Mutex
	uids map[*Mount]uint32
}

// add counts m if it belongs to a user. It reports whether that user is within maxUserMounts.
func (c *userCounts) add(m *Mount) bool {
	if m.User == nil {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.uids == nil {
		c.uids = make(map[*Mount]uint32)
	}
	c.uids[m] = m.User.UID
	count := 0
	for _, uid := range c.uids {
		if uid == m.User.UID {
			count++
		}
	}
	return count <= maxUserMounts
}

func (c *userCounts) remove(m *Mount) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.uids, m)
}

// hasTooManyKernelMounts reports whether the kernel's table has maxUserMounts mounts of m's user. It includes
// those without a session, which a user can produce by moving a mount point and aborting its connection.
func (m *Mount) hasTooManyKernelMounts() bool {
	if m.User == nil {
		return false
	}
	entries, _ := fuse.Mounts() // the mount fails later if the table is unreadable
	devices := make(map[string]bool)
	for _, e := range entries {
		if e.MountedBy(m.User.UID) {
			devices[e.Device] = true
		}
	}
	return len(devices) >= maxUserMounts
}

// UnmountFor implements [control.UserNode.UmountFor]. It checks ownership in the kernel's mount table, so it can also
// remove a mount whose path has changed or whose node has died.
func (mgr *Manager) UnmountFor(ctx context.Context, user *fuse.User, dir string) error {
	if err := await(ctx, mgr.ready); err != nil {
		return err
	}
	entry, _, err := fuse.MountOn(dir)
	if err != nil {
		return err
	}
	if !entry.MountedBy(user.UID) {
		return fmt.Errorf("%w: user %d has no mount on %s", auth.ErrRefused, user.UID, dir)
	}
	entry.User = user
	running := mgr.table.running()
	i := slices.IndexFunc(running, func(m *Mount) bool {
		return m.Session.DeviceNumber() == entry.Device && !m.Session.Served()
	})
	if i < 0 {
		return entry.Unmount(mgr.isRetrying(dir))
	}
	if err := running[i].AwaitLogs(ctx); err != nil {
		return err
	}
	if err := entry.Unmount(false); err != nil {
		return err
	}
	return mgr.awaitEnd(ctx, running[i])
}

// RenewFor implements [control.UserNode.RenewFor].
func (mgr *Manager) RenewFor(ctx context.Context, uid uint32, dir string, previous, next auth.Credentials) error {
	if err := await(ctx, mgr.ready); err != nil {
		return err
	}
	m, _ := mgr.table.lookup(dir)
	if m == nil || m.Tenant != auth.UserName(uid) {
		return mgr.errCannotRenew(errNotMounted(dir))
	}
	return mgr.renewCredentials(ctx, m, previous, next)
}

// Containing returns the innermost mount that contains dir, which must be a clean absolute path. It fails if no mount
// contains dir. If user is not nil and lacks read access to the mount, the error wraps [auth.ErrRefused].
func (mgr *Manager) Containing(ctx context.Context, dir string, user *fuse.User) (*Mount, error) {
	if err := await(ctx, mgr.ready); err != nil {
		return nil, err
	}
	for root := dir; root != "/"; root = filepath.Dir(root) {
		m, _ := mgr.table.lookup(root)
		if m == nil {
			continue
		}
		if user != nil && !m.isReadableBy(user) {
			return nil, fmt.Errorf("%w: user %d may not read the mount on %s", auth.ErrRefused, user.UID, root)
		}
		return m, nil
	}
	return nil, fmt.Errorf("%s is not in a mount of this node", dir)
}

// isReadableBy reports whether the kernel lets user list and read all of m.
func (m *Mount) isReadableBy(user *fuse.User) bool {
	if m.User != nil {
		return m.User.UID == user.UID
	}
	o := m.Options
	var shift int // selects the permission bits of the owner, the group or others
	switch {
	case o.UID == int(user.UID):
		shift = 6
	case o.GID == int(user.GID) || slices.Contains(user.Groups, o.GID):
		shift = 3
	}
	const read, search = 4, 1
	mayRead := o.FileMode>>shift&read != 0
	mayList := o.DirMode>>shift&(read|search) == read|search
	permitted := o.AllowOther && mayRead && mayList
	return permitted && m.isAttached() && user.CheckReach(m.Dir) == nil
}

// OriginRequest returns a request with which any node reads dir directly from m's origin. dir must be a local path
// inside m. The request has m's current credentials and origin options, but no mount options. ca is the content of a
// tenant's CA file. OriginRequest fails if m is a snapshot mount, if credentials would cross the network in clear, or
// as [auth.Principal.Delegate] does.
func (m *Mount) OriginRequest(dir string) (req Request, ca string, err error) {
	if m.snapshot != "" {
		return Request{}, "", &config.Error{
			What: m.Dir + " shows a snapshot, which cannot be warmed as a directory",
			Do:   "have root warm its URI",
		}
	}
	prefix := m.Prefix
	if dir != m.Dir {
		prefix += strings.TrimPrefix(dir, m.Dir+"/") + "/"
	}
	m.sealer.mu.Lock()
	req = m.sealer.request
	req.Options, ca = m.sealer.portable()
	m.sealer.mu.Unlock()
	req.URI = m.Bucket.Object(objstore.Info{Key: prefix}).URI()
	if m.Archive != nil { // the credentials and options are those of the archive
		req.Credentials = auth.Credentials{}
		req.Options = nil
		return req, "", nil
	}
	for key := range m.Options.MountAttributes() {
		delete(req.Options, key)
	}
	req.Options, req.Credentials, err = m.Principal.Delegate(m.Options, req.Options, req.Credentials)
	if req.Credentials.Given() && len(m.sealer.keys()) == 0 {
		return Request{}, "", &config.Error{
			What: m.Dir + " has its own credentials, which a node without a cluster secret cannot send to its peers",
			Do:   "start the nodes with --secret-file instead of --insecure",
		}
	}
	return req, ca, err
}
