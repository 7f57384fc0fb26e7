package fuse

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/readonly/scratch"
)

// Scratch lets programs create small files on a read-only mount. Package [scratch] has the limits.
type Scratch struct {
	// Allows reports whether a key may be created. It must be false for every file and directory of
	// [Config.Metadata], and true below any key for which it is true. It must not block.
	Allows func(key string) bool
	// Files holds the content of the files that exist at first, by key.
	Files map[string][]byte
}

// A scratchFS serves the requests for scratch files, and passes on all others. The kernel caches neither
// their names nor their attributes nor their content.
type scratchFS struct {
	*fileSystem
}

// spill returns the part of state that the directory log may use.
func (c *Config) spill(state *handover.Area) (*os.File, int64) {
	file, offset := state.Spill()
	if c.Scratch != nil {
		offset += scratch.RegionBytes
	}
	return file, offset
}

// openScratch loads the scratch files of a mount, or creates the initial ones. They use the start of the
// handover state's spill region; see [Config.spill].
func openScratch(s *Session) (*scratch.Table, error) {
	c := &s.cfg
	file, offset := c.State.Spill()
	table, err := scratch.Open(file, offset, s.accounts.Account(budget.Memory))
	if err != nil || c.Resume {
		return table, err
	}
	for _, key := range slices.Sorted(maps.Keys(c.Scratch.Files)) {
		if err := createInitial(table, c, key, false); err != nil {
			return nil, fmt.Errorf("mount %s: create %s: %w", c.URI, key, err)
		}
	}
	return table, nil
}

// createInitial creates a file of [Scratch.Files] or a directory, and its missing parents.
func createInitial(table *scratch.Table, c *Config, key string, dir bool) error {
	if parent := path.Dir(key); parent != "." && c.Scratch.Allows(parent) {
		if err := createInitial(table, c, parent, true); err != nil {
			return err
		}
	}
	n := scratch.Node{Key: key, Perm: uint32(c.DirMode), UID: c.UID, GID: c.GID}
	if !dir {
		n.Perm &^= 0o111
		n.Data = c.Scratch.Files[key]
	}
	_, err := table.Create(n, dir)
	return err
}

// scratchPrefix returns the key prefix of any directory. It is false if that no longer exists.
func (f *fileSystem) scratchPrefix(dir uint64) (string, bool) {
	if scratch.IsID(dir) {
		n, _ := f.scratch.Node(dir)
		return n.Key + "/", n.Key != ""
	}
	prefix, err := f.ns.DirKey(dir)
	return prefix, err == nil
}

// scratchEntries returns the scratch files that follow an offset in a directory. They come before the
// entries of the namespace, at offsets that [position] maps to its start.
func (f *fileSystem) scratchEntries(dir, offset uint64) (entries []gofuse.DirEntry) {
	if f.scratch == nil || position(offset) > 0 {
		return nil
	}
	prefix, ok := f.scratchPrefix(dir)
	if !ok {
		return nil
	}
	for _, n := range f.scratch.Children(prefix) {
		if next := offsetAfterDotDot + n.ID; next > offset {
			name := strings.TrimPrefix(n.Key, prefix)
			entries = append(entries, gofuse.DirEntry{Name: name, Mode: scratchMode(n), Ino: n.ID, Off: next})
		}
	}
	return entries
}

func scratchMode(n scratch.Node) uint32 {
	if n.IsDir() {
		return syscall.S_IFDIR | n.Perm
	}
	return syscall.S_IFREG | n.Perm
}

func setScratchAttr(n scratch.Node, out *gofuse.Attr) {
	out.Ino = n.ID
	out.Mode = scratchMode(n)
	out.Owner = gofuse.Owner{Uid: n.UID, Gid: n.GID}
	if n.Key != "" { // lock libraries check that their file has not been removed
		out.Nlink = 1
	}
	out.Size = uint64(len(n.Data))
	out.Blocks = (out.Size + 511) / 512
	if !n.ModTime.IsZero() {
		out.SetTimes(&n.ModTime, &n.ModTime, &n.ModTime)
	}
}

func setScratchEntry(n scratch.Node, out *gofuse.EntryOut) {
	out.NodeId = n.ID
	setScratchAttr(n, &out.Attr)
}

func scratchStatus(err error) gofuse.Status { return gofuse.Status(toErrno(err)) }

// key returns the key of a name. The status is EROFS if that cannot be a scratch file.
func (f scratchFS) key(parent uint64, name string) (string, gofuse.Status) {
	prefix, ok := f.scratchPrefix(parent)
	switch {
	case !ok && scratch.IsID(parent):
		return "", gofuse.ENOENT
	case !ok || !f.cfg.Scratch.Allows(prefix+name):
		return "", gofuse.EROFS
	}
	return prefix + name, gofuse.OK
}

// lookup resolves a name. It is false if the name belongs to the namespace.
func (f scratchFS) lookup(parent uint64, name string, out *gofuse.EntryOut) (gofuse.Status, bool) {
	key, status := f.key(parent, name)
	if !status.Ok() {
		return status, status != gofuse.EROFS
	}
	n, ok := f.scratch.Lookup(key)
	if !ok {
		return gofuse.ENOENT, true
	}
	setScratchEntry(n, out)
	return gofuse.OK, true
}

func (f scratchFS) TryLookup(parent uint64, name string, out *gofuse.EntryOut) (gofuse.Status, bool) {
	if status, ok := f.lookup(parent, name, out); ok {
		return status, true
	}
	return f.fileSystem.TryLookup(parent, name, out)
}

func (f scratchFS) Lookup(cancel <-chan struct{}, h *gofuse.InHeader, name string, out *gofuse.EntryOut) gofuse.Status {
	if status, ok := f.lookup(h.NodeId, name, out); ok {
		return status
	}
	return f.fileSystem.Lookup(cancel, h, name, out)
}

func (f scratchFS) TryGetAttr(in *gofuse.GetAttrIn, out *gofuse.AttrOut) (gofuse.Status, bool) {
	if !scratch.IsID(in.NodeId) {
		return f.fileSystem.TryGetAttr(in, out)
	}
	return f.GetAttr(nil, in, out), true
}

func (f scratchFS) GetAttr(cancel <-chan struct{}, in *gofuse.GetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	if !scratch.IsID(in.NodeId) {
		return f.fileSystem.GetAttr(cancel, in, out)
	}
	n, ok := f.scratch.Node(in.NodeId)
	if !ok {
		n.Perm = 0o777 // so that an open that has lost a race with a rename is repeated, not refused
	}
	setScratchAttr(n, &out.Attr)
	return gofuse.OK
}

func (f scratchFS) SetAttr(_ <-chan struct{}, in *gofuse.SetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	if !scratch.IsID(in.NodeId) {
		return gofuse.EROFS
	}
	n, err := f.scratch.Modify(in.NodeId, func(n *scratch.Node) (err error) {
		if size, ok := in.GetSize(); ok {
			err = n.Resize(size)
		}
		if mode, ok := in.GetMode(); ok {
			n.Perm = mode & 0o777
		}
		if uid, ok := in.GetUID(); ok {
			n.UID = uid
		}
		if gid, ok := in.GetGID(); ok {
			n.GID = gid
		}
		if modTime, ok := in.GetMTime(); ok {
			n.ModTime = modTime
		}
		return err
	})
	setScratchAttr(n, &out.Attr)
	return scratchStatus(err)
}

func (f scratchFS) create(h *gofuse.InHeader, name string, mode uint32, dir bool, out *gofuse.EntryOut) gofuse.Status {
	key, status := f.key(h.NodeId, name)
	if !status.Ok() {
		return status
	}
	n, err := f.scratch.Create(scratch.Node{Key: key, Perm: mode & 0o777, UID: h.Uid, GID: h.Gid}, dir)
	setScratchEntry(n, out)
	return scratchStatus(err)
}

func (f scratchFS) Mkdir(_ <-chan struct{}, in *gofuse.MkdirIn, name string, out *gofuse.EntryOut) gofuse.Status {
	return f.create(&in.InHeader, name, in.Mode, true, out)
}

func (f scratchFS) Create(_ <-chan struct{}, in *gofuse.CreateIn, name string, out *gofuse.CreateOut) gofuse.Status {
	if status := f.create(&in.InHeader, name, in.Mode, false, &out.EntryOut); !status.Ok() {
		return status
	}
	return f.openNode(out.NodeId, &out.OpenOut)
}

func (f scratchFS) Unlink(_ <-chan struct{}, h *gofuse.InHeader, name string) gofuse.Status {
	key, status := f.key(h.NodeId, name)
	if !status.Ok() {
		return status
	}
	return scratchStatus(f.scratch.Remove(key))
}

func (f scratchFS) Rmdir(cancel <-chan struct{}, h *gofuse.InHeader, name string) gofuse.Status {
	return f.Unlink(cancel, h, name) // the kernel has checked the kind
}

func (f scratchFS) Rename(_ <-chan struct{}, in *gofuse.RenameIn, oldName, newName string) gofuse.Status {
	if in.Flags&^unix.RENAME_NOREPLACE != 0 { // the kernel has checked that one
		return gofuse.EINVAL
	}
	from, status := f.key(in.NodeId, oldName)
	if !status.Ok() {
		return status
	}
	to, status := f.key(in.Newdir, newName)
	if !status.Ok() {
		return status
	}
	return scratchStatus(f.scratch.Rename(from, to))
}

func (f scratchFS) openNode(id uint64, out *gofuse.OpenOut) gofuse.Status {
	if !f.scratch.Retain(id) {
		return gofuse.Status(syscall.ESTALE) // the kernel repeats the lookup and the open
	}
	out.OpenFlags = gofuse.FOPEN_DIRECT_IO | gofuse.FOPEN_NOFLUSH
	return gofuse.OK
}

func (f scratchFS) TryOpen(in *gofuse.OpenIn, out *gofuse.OpenOut) bool {
	return !scratch.IsID(in.NodeId) && f.fileSystem.TryOpen(in, out)
}

func (f scratchFS) Open(cancel <-chan struct{}, in *gofuse.OpenIn, out *gofuse.OpenOut) gofuse.Status {
	if !scratch.IsID(in.NodeId) {
		return f.fileSystem.Open(cancel, in, out)
	}
	return f.openNode(in.NodeId, out)
}

func (f scratchFS) TryRelease(in *gofuse.ReleaseIn) bool {
	if !scratch.IsID(in.NodeId) {
		return f.fileSystem.TryRelease(in)
	}
	f.Release(nil, in)
	return true
}

func (f scratchFS) Release(cancel <-chan struct{}, in *gofuse.ReleaseIn) {
	if !scratch.IsID(in.NodeId) {
		f.fileSystem.Release(cancel, in)
		return
	}
	f.scratch.Release(in.NodeId)
}

func (f scratchFS) ReadData(ctx context.Context, in *gofuse.ReadIn, reply *kernel.ReadReply) (int, gofuse.Status) {
	if !scratch.IsID(in.NodeId) {
		return f.fileSystem.ReadData(ctx, in, reply)
	}
	n, ok := f.scratch.Node(in.NodeId)
	if !ok {
		return 0, gofuse.Status(syscall.ESTALE)
	}
	data := n.Data[min(in.Offset, uint64(len(n.Data))):]
	data = data[:min(len(data), int(in.Size))]
	reply.Send([][]byte{data})
	return len(data), gofuse.OK
}

func (f scratchFS) Write(_ <-chan struct{}, in *gofuse.WriteIn, data []byte) (uint32, gofuse.Status) {
	_, err := f.scratch.Modify(in.NodeId, func(n *scratch.Node) error {
		if err := n.Resize(max(uint64(len(n.Data)), in.Offset+uint64(len(data)))); err != nil {
			return err
		}
		copy(n.Data[in.Offset:], data)
		return nil
	})
	if err != nil {
		return 0, scratchStatus(err)
	}
	return uint32(len(data)), gofuse.OK
}

func (f scratchFS) WaitDir(ctx context.Context, in *gofuse.ReadIn) gofuse.Status {
	if !scratch.IsID(in.NodeId) {
		return f.fileSystem.WaitDir(ctx, in)
	}
	return gofuse.OK
}

func (f scratchFS) ListXAttr(cancel <-chan struct{}, h *gofuse.InHeader, dest []byte) (uint32, gofuse.Status) {
	if !scratch.IsID(h.NodeId) {
		return f.fileSystem.ListXAttr(cancel, h, dest)
	}
	return 0, gofuse.OK
}

func (f scratchFS) GetXAttr(
	cancel <-chan struct{}, h *gofuse.InHeader, attr string, dest []byte,
) (uint32, gofuse.Status) {
	if !scratch.IsID(h.NodeId) {
		return f.fileSystem.GetXAttr(cancel, h, attr, dest)
	}
	return 0, gofuse.ENODATA
}
