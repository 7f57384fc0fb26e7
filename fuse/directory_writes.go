package fuse

import (
	"errors"
	"os"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
)

// renameLinkTime is ample for a rename on another node, which makes a hard link and then removes the old name.
const renameLinkTime = 100 * time.Millisecond

// A writableDirectoryFS is the [directoryFS] of a writable mount.
type writableDirectoryFS struct {
	*directoryFS
	fs *writableFS
}

// withDirectory returns the file system that the kernel talks to.
func (f *writableFS) withDirectory(s *Session) kernel.FileSystem {
	if s.directory == nil {
		return f
	}
	return writableDirectoryFS{&directoryFS{
		FileSystem: f, directory: s.directory, describe: f.Describe, errs: newErrorLog(s.cfg.Logger, &s.stats),
	}, f}
}

func (f writableDirectoryFS) Lookup(
	cancel <-chan struct{}, h *gofuse.InHeader, name string, out *gofuse.EntryOut,
) gofuse.Status {
	code := f.directoryFS.Lookup(cancel, h, name, out)
	if code.Ok() && !isLink(&out.Attr) {
		n := f.describe(out.NodeId)
		f.setChecked(n, f.refresh(f.conn().Context(h), n), &out.Attr)
	}
	return code
}

func (f writableDirectoryFS) Open(cancel <-chan struct{}, in *gofuse.OpenIn, out *gofuse.OpenOut) gofuse.Status {
	var want uint32
	if in.Flags&syscall.O_ACCMODE != syscall.O_WRONLY {
		want |= objstore.MayRead
	}
	if in.Flags&(syscall.O_ACCMODE|syscall.O_TRUNC) != syscall.O_RDONLY {
		want |= objstore.MayWrite
	}
	n := f.describe(in.NodeId)
	if err := f.checkUse(&in.InHeader, n, want); err != nil {
		return f.refuse(err, "open", n.Key)
	}
	return f.fs.Open(cancel, in, out)
}

// checkUse returns an error unless the caller may read or write a file as wanted.
func (f writableDirectoryFS) checkUse(h *gofuse.InHeader, n writable.Description, want uint32) error {
	if n.ID == 0 {
		return syscall.ESTALE
	}
	var err error
	switch {
	case !f.ChecksCallers:
	case f.ShowsModes:
		err = f.checkFile(h, n, want)
	default: // the mount's modes decide which of the readers may write
		err = f.checkFile(h, n, objstore.MayRead)
		if want == objstore.MayWrite && errors.Is(err, objstore.ErrPermission) {
			err = f.checkFile(h, n, want)
		}
	}
	if err != nil || want&objstore.MayWrite == 0 {
		return err
	}
	return f.checkOnlyName(h, n)
}

// checkFile is like check for a file that the origin may not have in its current form.
func (f writableDirectoryFS) checkFile(h *gofuse.InHeader, n writable.Description, want uint32) error {
	isAtOrigin := !n.IsNew() && !n.IsUnlinked
	if isAtOrigin && !f.IsPending(n.Version) {
		if n.IsLocal { // a store may replace the version at any time
			n.Version = ""
		}
		return f.check(h, n.Key, n.Version, want, 0)
	}
	caller, err := callerOf(h)
	if err != nil || caller.IsPrivileged || (n.Creator != 0 && n.Creator == caller.UID) {
		return err
	}
	ctx := f.conn().Context(h)
	if isAtOrigin {
		if err := f.fs.AwaitOrigin(ctx); err != nil {
			return err
		}
		return f.check(h, n.Key, "", want, 0)
	}
	st, _ := f.statuses.Get(n.ID)
	if !st.isKnown || !st.Allows(caller.User, want) || (st.HasServerACL && st.UID != caller.UID) {
		return syscall.EACCES
	}
	return f.checkSearch(h, parentOf(n.Key))
}

// checkOnlyName returns an error if a file is also known by another name. A store replaces the file, so that name would
// keep the old content.
func (f writableDirectoryFS) checkOnlyName(h *gofuse.InHeader, n writable.Description) error {
	if n.IsDir || n.IsNew() || n.IsUnlinked || f.IsPending(n.Version) {
		return nil
	}
	ctx := f.conn().Context(h)
	st := f.statusOf(ctx, n)
	switch {
	case st.IsLink:
		return syscall.ELOOP
	case !st.HasHardLinks:
		return nil
	}
	hasOtherNames := func() (bool, error) { return f.Inspector.HasOtherNames(f.prefix(), n.Key), nil }
	has, err := inspect(ctx, f.directory, false, hasOtherNames)
	if has {
		_ = backoff.Sleep(ctx, renameLinkTime) // inspect reports the end of ctx
		has, err = inspect(ctx, f.directory, false, hasOtherNames)
	}
	if has {
		return syscall.EMLINK
	}
	return err
}

func (f writableDirectoryFS) Create(
	cancel <-chan struct{}, in *gofuse.CreateIn, name string, out *gofuse.CreateOut,
) gofuse.Status {
	if code := f.checkEntries(&in.InHeader, in.NodeId); !code.Ok() {
		return code
	}
	code := f.fs.Create(cancel, in, name, out)
	if code.Ok() {
		f.adopt(&in.InHeader, &out.EntryOut)
	}
	return code
}

func (f writableDirectoryFS) Mkdir(
	cancel <-chan struct{}, in *gofuse.MkdirIn, name string, out *gofuse.EntryOut,
) gofuse.Status {
	if code := f.checkEntries(&in.InHeader, in.NodeId); !code.Ok() {
		return code
	}
	code := f.fs.Mkdir(cancel, in, name, out)
	if code.Ok() {
		f.adopt(&in.InHeader, out)
	}
	return code
}

// adopt gives a new node to its creator, and records the permissions that it will have at the origin.
func (f writableDirectoryFS) adopt(h *gofuse.InHeader, out *gofuse.EntryOut) {
	if !f.SetsOwners {
		return
	}
	ctx := f.conn().Context(h)
	n := f.describe(out.NodeId)
	parent := f.statusOf(ctx, f.describe(h.NodeId))
	st := status{
		isKnown: true,
		at:      time.Now(),
		UID:     uint32(os.Geteuid()),
		GID:     uint32(os.Getegid()),
		Mode:    n.Mode,
		// Only the file system knows what list the node will inherit.
		HasServerACL: parent.HasServerACL || parent.DefaultACL != "",
	}
	change := objstore.PermissionChange{To: objstore.Permissions{UID: h.Uid, GID: h.Gid}}
	if h.Uid != st.UID {
		change.Fields |= objstore.FieldUID
	}
	if parent.Mode&syscall.S_ISGID != 0 {
		st.GID = parent.GID
	} else if h.Gid != st.GID {
		change.Fields |= objstore.FieldGID
	}
	// A store would add the owner's permission to write. Under an inherited list, an exact mode could add readers.
	isReadOnlyFile := !n.IsDir && n.Mode&(objstore.MayWrite<<6) == 0
	if isReadOnlyFile && f.ShowsModes && parent.isKnown && !st.HasServerACL {
		change = change.Then(modeChange(n, n.Mode))
	}
	// If the file system refuses, the node stays the daemon's.
	if change.Fields != 0 && f.fs.ChangePermissions(h, n.ID, objstore.AnyOwner, change).Ok() {
		st.Permissions = change.Apply(st.Permissions)
	}
	f.remember(n.ID, st)
	f.setChecked(n, f.refresh(ctx, n), &out.Attr)
}

func (f writableDirectoryFS) SetAttr(cancel <-chan struct{}, in *gofuse.SetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	h := &in.InHeader
	n := f.describe(in.NodeId)
	if n.ID == 0 || n.Target != "" {
		return f.fs.SetAttr(cancel, in, out)
	}
	var err error
	if _, isOpen := in.GetFh(); !isOpen && in.Valid&gofuse.FATTR_SIZE != 0 {
		err = f.checkUse(h, n, objstore.MayWrite)
	} else if in.Valid&(gofuse.FATTR_MTIME_NOW|gofuse.FATTR_SIZE) == gofuse.FATTR_MTIME_NOW {
		err = f.checkTouch(h, n)
	}
	if err != nil {
		return f.refuse(err, "setattr", n.Key)
	}
	rest := *in
	if in.Valid&(gofuse.FATTR_UID|gofuse.FATTR_GID|gofuse.FATTR_MODE) != 0 {
		if code := f.changeAccess(&rest, n); !code.Ok() {
			return code
		}
	}
	if code := f.fs.SetAttr(cancel, &rest, out); !code.Ok() {
		return code
	}
	n = f.describe(in.NodeId)
	ctx := f.conn().Context(h)
	if mode, ok := rest.GetMode(); ok {
		f.noteMode(n, mode)
	}
	f.setChecked(n, f.statusOf(ctx, n), &out.Attr)
	return gofuse.OK
}

// checkTouch returns an error unless the caller may renew the time of a node, which stores a small file again.
func (f writableDirectoryFS) checkTouch(h *gofuse.InHeader, n writable.Description) error {
	st := f.statusOf(f.conn().Context(h), n)
	if n.IsDir || !f.checksWrites(st) {
		return f.checkOnlyName(h, n)
	}
	return f.checkUse(h, n, objstore.MayWrite)
}

// checksWrites reports whether the kernel leaves it to the mount who may change a node; see checkedAccess.
func (f writableDirectoryFS) checksWrites(st status) bool {
	return f.ChecksCallers && f.ShowsModes && (st.ACL != "" || st.HasServerACL)
}

// checkEntries returns an error status unless the caller may add and remove entries of the directories.
func (f writableDirectoryFS) checkEntries(h *gofuse.InHeader, dirs ...uint64) gofuse.Status {
	if !f.ChecksCallers || !f.ShowsModes { // the mount's modes decide
		return gofuse.OK
	}
	for _, id := range dirs {
		dir := f.describe(id)
		if err := f.checkDir(h, dir.Key, objstore.MayWrite|objstore.MaySearch, 0); err != nil {
			return f.refuse(err, "change", dir.Key)
		}
	}
	return gofuse.OK
}

func (f writableDirectoryFS) Rmdir(cancel <-chan struct{}, h *gofuse.InHeader, name string) gofuse.Status {
	if code := f.checkEntries(h, h.NodeId); !code.Ok() {
		return code
	}
	return f.fs.Rmdir(cancel, h, name)
}

func (f writableDirectoryFS) Symlink(
	cancel <-chan struct{}, h *gofuse.InHeader, target, name string, out *gofuse.EntryOut,
) gofuse.Status {
	if code := f.checkEntries(h, h.NodeId); !code.Ok() {
		return code
	}
	return f.fs.Symlink(cancel, h, target, name, out)
}

func (f writableDirectoryFS) Unlink(cancel <-chan struct{}, h *gofuse.InHeader, name string) gofuse.Status {
	if code := f.checkEntries(h, h.NodeId); !code.Ok() {
		return code
	}
	if code := f.storeLinks(h, f.fs.DescribeName(h.NodeId, name)); !code.Ok() {
		return code
	}
	return f.fs.Unlink(cancel, h, name)
}

func (f writableDirectoryFS) Rename(
	cancel <-chan struct{}, in *gofuse.RenameIn, oldName, newName string,
) gofuse.Status {
	h := &in.InHeader
	src := f.fs.DescribeName(in.NodeId, oldName)
	dst := f.fs.DescribeName(in.Newdir, newName)
	from := f.describe(in.NodeId).Key
	leavesDir := in.NodeId != in.Newdir
	changed := []uint64{in.NodeId, in.Newdir}
	if leavesDir && src.IsDir {
		changed = append(changed, src.ID)
	}
	if code := f.checkEntries(h, changed...); !code.Ok() {
		return code
	}
	if f.ChecksCallers && leavesDir && !f.isReachableByAll(f.conn().Context(h), from, 0) { // it may gain readers
		if err := f.checkDir(h, from, objstore.MayWrite, 0); err != nil {
			return f.refuse(err, "rename", src.Key)
		}
	}
	if code := f.storeLinks(h, src, dst); !code.Ok() {
		return code
	}
	// A file with changes is stored under its new name, where it would get the permissions that belong to that name.
	if src.IsLocal && (leavesDir || dst.ID != 0 || !src.IsNew()) && !kernel.IsResent(h) {
		sync := gofuse.FsyncIn{InHeader: *h}
		sync.NodeId = src.ID
		if code := f.fs.Fsync(cancel, &sync); !code.Ok() {
			return code
		}
	}
	return f.fs.Rename(cancel, in, oldName, newName)
}

// storeLinks prepares the real links among the nodes for a change that goes through a journal. If there are any, it
// returns ESTALE, and the kernel repeats the call.
func (f writableDirectoryFS) storeLinks(h *gofuse.InHeader, nodes ...writable.Description) gofuse.Status {
	code := gofuse.OK
	ctx := f.conn().Context(h)
	for _, n := range nodes {
		if !n.IsBehind || n.Target == "" {
			continue
		}
		link, err := f.linkAt(ctx, n.Key, 0)
		if err == nil && link.value.isShown() && link.value.Info.ETag == n.Version {
			err = f.fs.StoreLink(ctx, n)
			code = gofuse.Status(syscall.ESTALE)
		}
		if err != nil {
			return f.refuse(err, "replace link", n.Key)
		}
	}
	return code
}
