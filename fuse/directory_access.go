package fuse

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
)

// The daemon and its cache can read more than the users of a mount with allow_other. Such a mount asks the origin's
// file system whether the caller may do the same there, unless everyone may.

// A grant is an access that the file system has allowed.
type grant struct {
	user, key, version string
	want               uint32
}

var errUnknownCaller = fmt.Errorf("%w: the calling process is in a PID namespace that the daemon cannot see",
	objstore.ErrPermission)

// callerOf returns the credentials of a request. The daemon's own user counts as privileged unless that is root,
// because the file system checks all that the daemon does.
func callerOf(h *gofuse.InHeader) (process.Credentials, error) {
	c, ok := process.CredentialsOf(h.Pid, h.Uid, h.Gid)
	if !ok {
		return c, errUnknownCaller
	}
	c.IsPrivileged = c.IsPrivileged || (c.UID != 0 && int(c.UID) == os.Geteuid())
	return c, nil
}

// usableAge returns the age up to which permissions count, which an outage can extend.
func (d *directory) usableAge(maxAge time.Duration) time.Duration {
	if maxAge > 0 && d.isFailing() {
		return max(maxAge, d.cfg.OutageAuthTTL)
	}
	return maxAge
}

// wasReachableByAll is like isReachableByAll, but does not block.
func (d *directory) wasReachableByAll(dir string, maxAge time.Duration) (isReachable, isKnown bool) {
	last, _ := d.reachable.Get(dir)
	isKnown = d.isFresh(last.at, d.usableAge(maxAge))
	return isKnown && last.value, isKnown
}

func (d *directory) isReachableByAll(ctx context.Context, dir string, maxAge time.Duration) bool {
	if isReachable, isKnown := d.wasReachableByAll(dir, maxAge); isKnown {
		return isReachable
	}
	start := time.Now()
	isReachable, err := inspect(ctx, d, true, func() (bool, error) { return d.Inspector.IsReachableByAll(dir), nil })
	if err == nil {
		d.reachable.Add(dir, dated[bool]{isReachable, start}, int64(factBytes+len(dir)))
	}
	return isReachable
}

// check asks whether the caller of h has the wanted permissions for key. It remembers only what is allowed.
func (d *directory) check(h *gofuse.InHeader, key, version string, want uint32, maxAge time.Duration) error {
	caller, err := callerOf(h)
	if err != nil || caller.IsPrivileged {
		return err
	}
	g := grant{fmt.Sprint(caller.User), key, version, want}
	if at, _ := d.grants.Get(g); d.isFresh(at, d.usableAge(maxAge)) {
		return nil
	}
	start := time.Now()
	_, err = inspect(d.conn().Context(h), d, false, func() (struct{}, error) {
		return struct{}{}, d.Inspector.CheckAccess(caller.User, key, version, want)
	})
	if err == nil && maxAge > 0 {
		d.grants.Add(g, start, int64(factBytes+len(g.user)+len(key)+len(version)))
	}
	return err
}

// isHiding reports whether some users of the mount may not look up names in dir.
func (d *directory) isHiding(ctx context.Context, dir string) bool {
	return d.ChecksCallers && !d.isReachableByAll(ctx, dir, d.LookupAge)
}

// checkSearch returns an error unless the caller of h may look up names in dir.
func (d *directory) checkSearch(h *gofuse.InHeader, dir string) error {
	if !d.isHiding(d.conn().Context(h), dir) {
		return nil
	}
	return d.checkDir(h, dir, objstore.MaySearch, d.LookupAge)
}

// checkDir is like check for a directory. On a writable mount, that may be yet to be made below one that the caller may
// search. A private one is made at once.
func (d *directory) checkDir(h *gofuse.InHeader, dir string, want uint32, maxAge time.Duration) error {
	err := d.check(h, dir, "", want, maxAge)
	if d.cfg.Writable && errors.Is(err, objstore.ErrNotExist) {
		return nil
	}
	return err
}

// refuse returns the status for a failed check. A refusal is routine, and is not logged.
func (f *directoryFS) refuse(err error, op, key string) gofuse.Status {
	if errno := toErrno(err); !errors.Is(err, syscall.EACCES) && errno != syscall.ESTALE {
		return f.errs.report(errno, err, op, key)
	}
	return gofuse.Status(toErrno(err))
}

func (f *directoryFS) TryLookup(h *gofuse.InHeader, name string, out *gofuse.EntryOut) (gofuse.Status, bool) {
	if f.ChecksCallers {
		if isReachable, _ := f.wasReachableByAll(f.describe(h.NodeId).Key, f.LookupAge); !isReachable {
			return gofuse.OK, false
		}
	}
	return f.FileSystem.TryLookup(h, name, out)
}

func (f *directoryFS) Lookup(
	cancel <-chan struct{}, h *gofuse.InHeader, name string, out *gofuse.EntryOut,
) gofuse.Status {
	if dir := f.describe(h.NodeId); dir.ID != 0 {
		if err := f.checkSearch(h, dir.Key); err != nil {
			return f.refuse(err, "lookup", dir.Key+name)
		}
	}
	return f.FileSystem.Lookup(cancel, h, name, out)
}

func (f *directoryFS) Readlink(cancel <-chan struct{}, h *gofuse.InHeader) ([]byte, gofuse.Status) {
	n := f.describe(h.NodeId)
	if err := f.checkSearch(h, parentOf(n.Key)); err != nil {
		return nil, f.refuse(err, "readlink", n.Key)
	}
	if !f.cfg.Writable && !f.cfg.Snapshot {
		link, _ := f.linkAt(f.conn().Context(h), n.Key, namespace.Forever) // the call below reports any error
		if link.value.isShown() && link.value.Info.ETag == n.Version {
			return []byte(link.value.Info.LinkTarget), gofuse.OK // it is known to stay in the mount
		}
	}
	return f.FileSystem.Readlink(cancel, h)
}

// WaitDir checks every call, because OpenDir must not block and a program can seek past the first entry.
func (f *directoryFS) WaitDir(ctx context.Context, in *gofuse.ReadIn) gofuse.Status {
	if n := f.describe(in.NodeId); f.ChecksCallers && n.ID != 0 && !f.isReadableByAll(ctx, n) {
		if err := f.checkDir(&in.InHeader, n.Key, objstore.MayRead, f.OpenAge); err != nil {
			return f.refuse(err, "list", n.Key)
		}
	}
	return f.FileSystem.WaitDir(ctx, in)
}

// isReadableByAll reports whether n can be opened without asking who the caller is.
func (d *directory) isReadableByAll(ctx context.Context, n writable.Description) bool {
	if d.OpenAge == 0 {
		return false
	}
	d.statusOf(ctx, n)
	d.isReachableByAll(ctx, parentOf(n.Key), d.OpenAge)
	return d.wasReadableByAll(n)
}

// wasReadableByAll is like isReadableByAll, but does not block.
func (d *directory) wasReadableByAll(n writable.Description) bool {
	st, _ := d.statuses.Get(n.ID)
	isValid := d.lifetime(st, n.IsDir) > 0 || d.isFresh(st.at, d.usableAge(d.OpenAge))
	isReachable, _ := d.wasReachableByAll(parentOf(n.Key), d.OpenAge)
	return isValid && isReachable && st.isKnown && !st.IsLink && !st.IsModified && st.AllowsAll(objstore.MayRead)
}

func (f *directoryFS) TryOpen(in *gofuse.OpenIn, out *gofuse.OpenOut) bool {
	mayOpen := !f.ChecksCallers || f.wasReadableByAll(f.describe(in.NodeId))
	return mayOpen && f.FileSystem.TryOpen(in, out)
}

func (f *directoryFS) Open(cancel <-chan struct{}, in *gofuse.OpenIn, out *gofuse.OpenOut) gofuse.Status {
	if !f.ChecksCallers {
		return f.FileSystem.Open(cancel, in, out)
	}
	ctx := f.conn().Context(&in.InHeader)
	n := f.describe(in.NodeId)
	if n.ID == 0 {
		return gofuse.Status(syscall.ESTALE)
	}
	var err error
	if !f.isReadableByAll(ctx, n) {
		err = f.check(&in.InHeader, n.Key, n.Version, objstore.MayRead, f.OpenAge)
	}
	if errors.Is(err, objstore.ErrChanged) {
		_ = f.revalidate(ctx, n.ID) // the kernel repeats the lookup, which reports any error
	}
	if err != nil {
		return f.refuse(err, "open", n.Key)
	}
	return f.FileSystem.Open(cancel, in, out)
}
