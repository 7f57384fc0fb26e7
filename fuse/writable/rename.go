package writable

import (
	"cmp"
	"slices"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/writable/process"
	"github.com/shardwell/shardwell/objstore"
)

// Rename renames a file or directory and returns when the origin has the new name.
func (f *FS) Rename(_ <-chan struct{}, in *gofuse.RenameIn, oldName, newName string) gofuse.Status {
	if in.Flags&^unix.RENAME_NOREPLACE != 0 {
		return gofuse.EINVAL
	}
	f.storing.Add(1)
	defer f.storing.Add(-1)
	keys := func() []string { return []string{f.keyOf(in.NodeId, oldName), f.keyOf(in.Newdir, newName)} }
	lock := f.paths.lockKeys
	isDir := f.nodes.state(f.nodes.find(f.keyOf(in.NodeId, oldName))).isDir() // checked again under the lock
	if isDir {
		lock = f.paths.lockTrees
	}
	defer lock(keys)()
	from, fromErr := f.childKey(in.NodeId, oldName)
	to, toErr := f.childKey(in.Newdir, newName)
	src, dst := f.nodes.find(from), f.nodes.find(to)
	err := cmp.Or(fromErr, toErr)
	request := kernel.RequestID(&in.InHeader)
	f.listings.take(in.NodeId, oldName)
	f.listings.take(in.Newdir, newName)
	switch {
	case err != nil || from == to:
	case f.nodes.state(dst).Rename.Request == request: // resent after a restart
	case f.nodes.state(src).Rename.Request == request:
		err = errRenameFailed
	case src == nil || f.nodes.state(src).isDir() != isDir:
		err = syscall.ESTALE
	case dst != nil && in.Flags&unix.RENAME_NOREPLACE != 0:
		err = syscall.EEXIST
	case isDir:
		err = f.renameDir(in, src, newName, to)
	default:
		err = f.renameFile(&in.InHeader, src, dst, to)
		if err == nil {
			f.nodes.update(src, func(s *state) { s.Rename.Request = request })
		}
	}
	return f.storeStatus(err, "rename", from)
}

// lockAll locks the content of the non-nil nodes.
func (f *FS) lockAll(nodes ...*node) (unlock func()) {
	nodes = slices.DeleteFunc(nodes, func(n *node) bool { return n == nil })
	slices.SortFunc(nodes, func(a, b *node) int { return cmp.Compare(f.nodes.state(a).ID, f.nodes.state(b).ID) })
	for _, n := range nodes {
		n.content.Lock()
	}
	return func() {
		for _, n := range nodes {
			n.content.Unlock()
		}
	}
}

// renameFile moves src to the key to, replacing dst unless that is nil. A file with changes is
// stored under the new name at once, because its writer may ignore the result of close.
func (f *FS) renameFile(h *gofuse.InHeader, src, dst *node, to string) (err error) {
	defer f.lockAll(src, dst)()
	file, old, target := file{src, f}, f.nodes.state(src), f.nodes.state(dst).info()
	target.Key = to
	if target.ETag != "" {
		if err := f.checkOverwrite(h.Pid, to); err != nil {
			return err
		}
	}
	if old.Dirty && file.overwrites { // the stored content of the source is deleted
		if err := f.checkOverwrite(h.Pid, old.key); err != nil {
			return err
		}
	}
	writer, lost := f.nodes.lost.Peek(old.key)
	switch caller, _ := process.ID(h.Pid); {
	case old.Failed || lost && writer == caller && !old.Dirty:
		return errDiscarded // the object lacks data that the caller wrote
	case old.Dirty:
		err = file.storeAs(target)
	default:
		err = f.removeFrom(h.NodeId, func(w objstore.Namespace) error {
			info, err := w.Move(f.ctx, old.info(), to, target.ETag)
			if err == nil {
				file.setStored(info, target)
				f.cfg.Backend.Moved(f.ctx, objstore.Moved{From: old.info(), To: info})
			}
			return err
		})
	}
	if err != nil {
		return err
	}
	if dst != nil {
		f.nodes.update(dst, unlink)
	}
	if old.Dirty {
		return f.deleteObject(h.NodeId, old, old.version)
	}
	return nil
}
