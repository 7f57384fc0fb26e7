package fuse

import (
	"context"
	"errors"
	"os"
	"path"
	"strings"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
)

// A node of a directory origin has two sets of attributes. stat shows one, and cp, tar and editors give it to the files
// that they make. The kernel checks calls against the other. They differ if the kernel could not tell from the first
// who may read: a Pod reads a file of mode 0600 under any user ID, and an ACL admits users whom the mode excludes.
//
// The kernel passes the reply to a GETATTR on to stat, but keeps it only if the inode has not been invalidated since
// the request. So an invalidation before the reply leaves the inode with the attributes of its last lookup.

// rootSettleTime is how long the kernel's attributes of the root are sent without an invalidation. The root has no
// lookup, and a concurrent invalidation could discard a single reply. stat shows them during that time, so a new mount
// starts with those that a volume needs; see firstRootMode.
const rootSettleTime = time.Second

// A status is what the mount knows about the permissions of a node.
type status struct {
	objstore.FileStatus
	isKnown  bool // otherwise FileStatus is zero
	isHidden bool // the mount checks callers, and some of them may not look the node up
	// hasOtherGroup is set if a chown without effect has named a group other than the real one.
	hasOtherGroup bool
	at            time.Time
}

// A directoryFS adds the permissions of a directory origin to a file system.
type directoryFS struct {
	kernel.FileSystem
	*directory
	describe   func(id uint64) writable.Description
	revalidate func(ctx context.Context, id uint64) error // of a read-only mount
	errs       errorLog
}

// An access is the part of the attributes that decides who may use a node.
type access struct {
	gofuse.Owner
	mode uint32 // without the type
}

func accessOf(a *gofuse.Attr) access { return access{a.Owner, a.Mode &^ syscall.S_IFMT} }

func (a access) setIn(out *gofuse.Attr) {
	out.Owner = a.Owner
	out.Mode = out.Mode&syscall.S_IFMT | a.mode
}

func isLink(a *gofuse.Attr) bool { return a.Mode&syscall.S_IFMT == syscall.S_IFLNK }

// withDirectory returns the file system that the kernel talks to.
func (f *fileSystem) withDirectory(s *Session) kernel.FileSystem {
	if s.directory == nil {
		return f
	}
	return &directoryFS{
		FileSystem: f, directory: s.directory, describe: f.describe, errs: newErrorLog(s.cfg.Logger, &s.stats),
		revalidate: func(ctx context.Context, id uint64) error { return f.ns.Revalidate(ctx, id) }, // f.ns is set later
	}
}

func (f *fileSystem) describe(id uint64) writable.Description {
	n, err := f.ns.Stat(id)
	if err != nil {
		return writable.Description{}
	}
	d := writable.Description{ID: id, IsDir: n.Kind == tree.Dir, Mode: f.mode(n.Kind) & 0o777}
	if d.IsDir {
		d.Key, err = f.ns.DirKey(id)
	} else {
		obj, objErr := f.ns.Object(id)
		d.Key, d.Version, err = obj.Key, obj.ETag, objErr
	}
	if err != nil {
		return writable.Description{}
	}
	return d
}

// parentOf returns the key of the directory that contains key.
func parentOf(key string) string {
	dir, _ := path.Split(strings.TrimSuffix(key, "/"))
	return dir
}

// lifetime returns for how much longer st is valid, which may be negative.
func (d *directory) lifetime(st status, isDir bool) time.Duration {
	switch {
	case !st.at.After(*d.invalidated.Load()):
		return -1
	case d.VersionsFollowModes && !isDir && st.isKnown && !st.IsModified:
		return namespace.Forever
	}
	return d.LookupAge - time.Since(st.at)
}

func (d *directory) remember(id uint64, st status) {
	d.statuses.Add(id, st, int64(factBytes+len(st.ACL)+len(st.DefaultACL)))
}

// statusOf returns the status of a node, from the cache if that is valid.
func (d *directory) statusOf(ctx context.Context, n writable.Description) status {
	st, _ := d.statuses.Get(n.ID)
	if d.lifetime(st, n.IsDir) > 0 {
		return st
	}
	return d.refresh(ctx, n)
}

// refresh asks the file system for the status of a node. It returns the last one if the origin does not have the node.
func (d *directory) refresh(ctx context.Context, n writable.Description) status {
	last, _ := d.statuses.Get(n.ID)
	if n.ID == 0 || n.IsNew() || n.IsUnlinked || (last.isKnown && d.IsPending(n.Version)) {
		return last
	}
	start := time.Now()
	found, err := inspect(ctx, d, !d.cfg.Writable, func() (objstore.FileStatus, error) {
		return d.Inspector.Status(n.Key, n.Version)
	})
	st := status{FileStatus: found, isKnown: true}
	switch {
	case err == nil:
	case errors.Is(err, objstore.ErrPermission), !objstore.IsPermanent(err) && !last.isKnown:
		st = status{}
	case ctx.Err() != nil, !objstore.IsPermanent(err):
		return last
	default:
		st = last
		st.IsModified = true
	}
	st.at = start
	st.hasOtherGroup = last.hasOtherGroup
	st.isHidden = d.isHiding(ctx, parentOf(n.Key))
	d.remember(n.ID, st)
	return st
}

// shownAccess returns what stat shows for a node. own is what the mount would show without a directory.
func (d *directory) shownAccess(n writable.Description, st status, own access) access {
	shown := own
	switch {
	case !st.isKnown && d.cfg.Writable: // the origin does not have the node yet
		shown.mode = n.Mode
		return shown
	case !st.isKnown:
		shown.mode &^= 0o077
		return shown
	case d.ShowsModes:
		shown.mode = st.Mode & 0o777
		if n.IsDir {
			shown.mode = st.Mode &^ syscall.S_ISUID
		}
		if n.HasOwnMode && os.Geteuid() != 0 { // the origin keeps the bits that the daemon needs
			shown.mode = shown.mode&^0o700 | n.Mode&0o700
		}
	case n.IsDir:
		shown.mode = n.Mode &^ objstore.WithheldByDir(st.PlainMode())
	default:
		shown.mode = n.Mode &^ objstore.Withheld(st.PlainMode())
	}
	if d.IsPending(n.Version) { // st may be that of an earlier file
		shown.mode &^= objstore.Withheld(n.Mode)
	}
	if d.ShowsOwners || (d.SetsOwners && !isPublic(shown.mode, n.IsDir)) {
		shown.Owner = gofuse.Owner{Uid: st.UID, Gid: st.GID}
	}
	if isForGroup(shown.mode, n.IsDir) {
		shown.Gid = st.GID
	}
	return shown
}

// readingBits returns the permissions that a user needs to read a file, or all that a directory contains.
func readingBits(isDir bool) uint32 {
	if isDir {
		return objstore.MayRead | objstore.MaySearch
	}
	return objstore.MayRead
}

// isPublic reports whether a mode lets both the group and the others read.
func isPublic(mode uint32, isDir bool) bool {
	want := readingBits(isDir)
	return mode>>3&mode&want == want
}

// isForGroup reports whether it depends on a user's groups whether a mode lets them read.
func isForGroup(mode uint32, isDir bool) bool { return (mode>>3^mode)&readingBits(isDir) != 0 }

// checkedAccess returns what the kernel is to check calls against.
func (d *directory) checkedAccess(isDir bool, st status, own, shown access) access {
	if !d.ShowsModes || !st.isKnown {
		return own
	}
	hasList := st.ACL != "" || st.HasServerACL
	switch {
	case hasList && d.ChecksCallers: // the mount asks the file system
		shown.mode = shown.mode&^0o077 | st.PlainMode()&0o077 | 0o044
		if d.cfg.Writable && !st.IsModified { // otherwise the origin may not have the node yet
			shown.mode |= 0o022
		}
		if isDir || st.Mode&0o010 != 0 {
			shown.mode |= 0o011
		}
	case hasList && os.Geteuid() != 0 && shown.Uid != own.Uid: // the file system checks the daemon, the only user
		own.mode |= shown.mode & 0o100
		return own
	}
	return shown
}

// presentEntry completes the reply to a lookup of a read-only mount without blocking. The receiver may be nil.
func (d *directory) presentEntry(out *gofuse.EntryOut) {
	if d == nil {
		return
	}
	st, _ := d.statuses.Get(out.NodeId)
	n := writable.Description{IsDir: out.IsDir(), Mode: out.Mode & 0o777}
	own := accessOf(&out.Attr)
	shown := d.shownAccess(n, st, own)
	checked := d.checkedAccess(n.IsDir, st, own, shown)
	checked.setIn(&out.Attr)
	timeout := min(out.AttrTimeout(), max(0, d.lifetime(st, n.IsDir)))
	if checked != shown || st.isHidden {
		timeout = 0
	}
	out.SetAttrTimeout(timeout)
}

// setChecked makes out the attributes that the kernel checks.
func (d *directory) setChecked(n writable.Description, st status, out *gofuse.Attr) {
	if !isLink(out) {
		own := accessOf(out)
		d.checkedAccess(n.IsDir, st, own, d.shownAccess(n, st, own)).setIn(out)
	}
}

func (f *directoryFS) TryGetAttr(in *gofuse.GetAttrIn, out *gofuse.AttrOut) (gofuse.Status, bool) {
	code, ok := f.FileSystem.TryGetAttr(in, out)
	if !ok || !code.Ok() {
		return code, ok
	}
	st, _ := f.statuses.Get(in.NodeId)
	if st.isHidden || f.lifetime(st, out.IsDir()) <= 0 {
		return code, false
	}
	f.present(in, f.describe(in.NodeId), st, out)
	return code, true
}

func (f *directoryFS) GetAttr(cancel <-chan struct{}, in *gofuse.GetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	if code := f.FileSystem.GetAttr(cancel, in, out); !code.Ok() {
		return code
	}
	ctx := f.conn().Context(&in.InHeader)
	n := f.describe(in.NodeId)
	var st status
	if isLink(&out.Attr) {
		st.isHidden = f.isHiding(ctx, parentOf(n.Key))
	} else {
		st = f.statusOf(ctx, n)
	}
	if ctx.Err() != nil {
		return gofuse.EINTR
	}
	// A writable mount has just checked the lookup, which a read-only one lets the kernel cache.
	if st.isHidden && !f.cfg.Writable && in.NodeId != gofuse.FUSE_ROOT_ID && !isForOpenFile(in) {
		if err := f.checkSearch(&in.InHeader, parentOf(n.Key)); err != nil {
			return f.refuse(err, "stat", n.Key)
		}
	}
	f.present(in, n, st, out)
	return gofuse.OK
}

// isForOpenFile reports whether a read, write or seek needs the attributes. stat and fstat send no handle.
func isForOpenFile(in *gofuse.GetAttrIn) bool { return in.Flags()&gofuse.FUSE_GETATTR_FH != 0 }

// present completes the reply to a GETATTR.
func (f *directoryFS) present(in *gofuse.GetAttrIn, n writable.Description, st status, out *gofuse.AttrOut) {
	if isLink(&out.Attr) {
		if st.isHidden {
			out.SetTimeout(0)
		}
		return
	}
	own := accessOf(&out.Attr)
	shown := f.shownAccess(n, st, own)
	checked := f.checkedAccess(n.IsDir, st, own, shown)
	timeout := min(out.Timeout(), max(0, f.lifetime(st, n.IsDir)))
	if checked != shown || st.isHidden {
		timeout = 0
	}
	out.SetTimeout(timeout)
	isSettling := in.NodeId == gofuse.FUSE_ROOT_ID && f.isRootSettling(checked)
	if checked == shown || isSettling || isForOpenFile(in) {
		checked.setIn(&out.Attr)
		return
	}
	f.conn().Holds(in.NodeId) // invalidates the inode
	shown.setIn(&out.Attr)
}

func (f *directoryFS) isRootSettling(checked access) bool {
	if checked.mode>>3&0o7 == checked.mode&0o7 { // the group makes no difference
		checked.Gid = 0
	}
	told := f.root.Load()
	if told == nil || told.value != checked {
		told = &dated[access]{checked, time.Now()}
		f.root.Store(told)
	}
	return time.Since(told.at) < rootSettleTime
}

// aclOf returns the list of a node that an extended attribute holds.
func aclOf(st status, attr string) objstore.ACL {
	if attr == objstore.ACLXattr {
		return st.ACL
	}
	return st.DefaultACL
}

func (f *directoryFS) servesACL(attr string) bool {
	return f.ShowsModes && (attr == objstore.ACLXattr || attr == objstore.DefaultACLXattr)
}

func (f *directoryFS) GetXAttr(
	cancel <-chan struct{}, h *gofuse.InHeader, attr string, dest []byte,
) (uint32, gofuse.Status) {
	if !f.servesACL(attr) {
		return f.FileSystem.GetXAttr(cancel, h, attr, dest)
	}
	acl := aclOf(f.statusOf(f.conn().Context(h), f.describe(h.NodeId)), attr)
	if acl == "" {
		return 0, gofuse.ENODATA
	}
	return copyXattr(dest, string(acl))
}

func (f *directoryFS) ListXAttr(cancel <-chan struct{}, h *gofuse.InHeader, dest []byte) (uint32, gofuse.Status) {
	if !f.ShowsModes {
		return f.FileSystem.ListXAttr(cancel, h, dest)
	}
	const maxOwnBytes = 1 << 10
	own := make([]byte, maxOwnBytes)
	n, code := f.FileSystem.ListXAttr(cancel, h, own)
	if !code.Ok() && code != gofuse.ENOSYS {
		return 0, code
	}
	var names strings.Builder
	names.Write(own[:n])
	st := f.statusOf(f.conn().Context(h), f.describe(h.NodeId))
	for _, attr := range []string{objstore.ACLXattr, objstore.DefaultACLXattr} {
		if aclOf(st, attr) != "" {
			names.WriteString(attr + "\x00")
		}
	}
	return copyXattr(dest, names.String())
}
