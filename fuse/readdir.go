package fuse

import (
	"context"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/namespace"
)

// Directory offsets are namespace positions, except for those after "." and "..".
const (
	offsetAfterDot    = 1 << 62
	offsetAfterDotDot = offsetAfterDot + 1
)

func position(offset uint64) uint32 {
	if offset >= offsetAfterDot {
		return 0
	}
	return uint32(offset)
}

// OpenDir only counts the reader, since an offset holds the state that must survive a restart.
func (f *fileSystem) OpenDir(_ <-chan struct{}, in *gofuse.OpenIn, out *gofuse.OpenOut) gofuse.Status {
	if parent, _ := f.store.Owner(in.NodeId); parent == nil && in.NodeId != namespace.RootID {
		return gofuse.Status(syscall.ESTALE) // the log was replaced; the kernel repeats the lookup
	}
	if in.Flags&syscall.O_DIRECTORY == 0 { // see namespace.Namespace.PassDir
		if err := f.ns.CheckDir(f.conn.Context(&in.InHeader), in.NodeId); err != nil {
			return gofuse.Status(toErrno(err))
		}
	}
	out.Fh = f.reclaimer.openDir(in.NodeId)
	return gofuse.OK
}

func (f *fileSystem) ReleaseDir(in *gofuse.ReleaseIn) {
	f.cursors.Delete(cursorKey{in.NodeId, in.Fh})
	f.reclaimer.releaseDir(in.NodeId, in.Fh)
}

type cursorKey struct{ dir, handle uint64 }

// cursor returns the cursor of an open directory.
func (f *fileSystem) cursor(in *gofuse.ReadIn) *namespace.Cursor {
	c, _ := f.cursors.LoadOrStore(cursorKey{in.NodeId, in.Fh}, new(namespace.Cursor))
	return c.(*namespace.Cursor)
}

func (f *fileSystem) WaitDir(ctx context.Context, in *gofuse.ReadIn) gofuse.Status {
	pos := position(in.Offset)
	if pos > 0 && f.reclaimer.positionsChanged(in.NodeId, in.Fh) {
		return f.dirStatus(namespace.ErrStale, "list", in.NodeId, "") // rather than repeat entries
	}
	if prefix, err := f.ns.DirKey(in.NodeId); err == nil && pos == 0 {
		if err := f.cfg.checkRead(prefix, ""); err != nil {
			return f.dirStatus(err, "list", in.NodeId, "")
		}
	}
	err := f.reclaimer.retry(ctx, func() error { return f.ns.WaitDir(ctx, f.cursor(in), in.NodeId, pos) })
	return f.dirStatus(err, "list", in.NodeId, "")
}

func (f *fileSystem) ReadDir(_ <-chan struct{}, in *gofuse.ReadIn, out *gofuse.DirEntryList) gofuse.Status {
	return f.readDir(in, func(d gofuse.DirEntry, _ namespace.Entry) bool { return out.AddDirEntry(d) })
}

func (f *fileSystem) ReadDirPlus(_ <-chan struct{}, in *gofuse.ReadIn, out *gofuse.DirEntryList) gofuse.Status {
	return f.readDir(in, func(d gofuse.DirEntry, e namespace.Entry) bool {
		entry := out.AddDirLookupEntry(d)
		if entry == nil {
			return false
		}
		entry.Mode = d.Mode
		if e.ID != 0 {
			f.setEntry(e, entry)
		}
		return true
	})
}

// readDir passes entries to add, which returns false when the reply is full.
func (f *fileSystem) readDir(in *gofuse.ReadIn, add func(gofuse.DirEntry, namespace.Entry) bool) gofuse.Status {
	empty, full := true, false
	emit := func(d gofuse.DirEntry, e namespace.Entry) bool {
		full = full || !add(d, e)
		empty = empty && full
		return !full
	}
	if in.Offset == 0 {
		emit(gofuse.DirEntry{Name: ".", Mode: syscall.S_IFDIR, Ino: in.NodeId, Off: offsetAfterDot}, namespace.Entry{})
	}
	if in.Offset == 0 || in.Offset == offsetAfterDot {
		parent := f.ns.Parent(in.NodeId)
		emit(gofuse.DirEntry{Name: "..", Mode: syscall.S_IFDIR, Ino: parent, Off: offsetAfterDotDot}, namespace.Entry{})
	}
	ctx := f.conn.Context(&in.InHeader)
	pos := position(in.Offset)
	err := f.reclaimer.retry(ctx, func() error {
		return f.ns.ReadDir(ctx, f.cursor(in), in.NodeId, pos, func(e namespace.DirEntry) bool {
			pos = e.Next
			d := gofuse.DirEntry{Name: e.Name, Ino: e.ID, Off: uint64(e.Next)}
			if e.MayBeLink() {
				return emit(d, namespace.Entry{}) // DT_UNKNOWN leaves the type to a lookup
			}
			d.Mode = f.mode(e.Kind)
			return emit(d, e.Entry)
		})
	})
	if full && empty {
		return gofuse.EINVAL // an empty reply would mean the end of the directory
	}
	return f.dirStatus(err, "list", in.NodeId, "")
}
