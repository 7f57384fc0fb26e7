package writable

import (
	"context"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable/staging"
)

const (
	// writeHandle is set in the numbers of handles that may modify their file.
	writeHandle = 1
	// lookupValidity is how long a lookup authorizes an open. Only opens that bypass the lookup,
	// such as those of /proc/self/fd, exceed it.
	lookupValidity = time.Second

	// maxOpenFiles bounds the readers and staging descriptors that one mount makes the node hold.
	// Concurrent opens can exceed it by the number of requests in flight.
	maxOpenFiles = 4096
	// handleBytes approximates the memory of an open file with its reader and replica state.
	handleBytes = 4 << 10

	stale = gofuse.Status(syscall.ESTALE)
)

// canOpen reports whether another handle fits. Each may need a descriptor for a staging file.
func (f *FS) canOpen() bool {
	return f.cfg.OpenFiles.Load() < maxOpenFiles && f.cfg.Memory.Fits(handleBytes) && f.cfg.Descriptors.Fits(1)
}

// withFile calls do with the exclusively locked node.
func (f *FS) withFile(id uint64, op string, do func(file) error) gofuse.Status {
	n := f.nodes.get(id)
	if n == nil {
		return stale
	}
	n.content.Lock()
	defer n.content.Unlock()
	return f.storeStatus(do(file{n, f}), op, f.nodes.state(n).key)
}

// Create adds a file that only this mount sees until it is stored.
func (f *FS) Create(_ <-chan struct{}, in *gofuse.CreateIn, name string, out *gofuse.CreateOut) gofuse.Status {
	if !f.canOpen() {
		return gofuse.Status(syscall.ENFILE)
	}
	return f.withName(in.NodeId, name, "create", func(key string) error {
		n, err := f.nodes.create(key, tree.File)
		if err != nil {
			return err
		}
		id := f.nodes.state(n).ID
		status := f.withFile(id, "create", func(file file) error { return file.openWrite(in.Pid, true, &out.OpenOut) })
		if !status.Ok() {
			f.nodes.update(n, func(s *state) { s.Failed = true })
			f.nodes.forget(id, 1)
			return syscall.Errno(status)
		}
		f.setEntry(n, &out.EntryOut)
		return nil
	})
}

// Open opens a file. ESTALE makes the kernel repeat the lookup.
func (f *FS) Open(_ <-chan struct{}, in *gofuse.OpenIn, out *gofuse.OpenOut) gofuse.Status {
	if !f.canOpen() {
		return gofuse.Status(syscall.ENFILE)
	}
	n := f.nodes.get(in.NodeId)
	s := f.nodes.state(n)
	if n == nil || s.Failed {
		return stale
	}
	if !s.local() && f.nodes.age(n) > lookupValidity {
		if e, err := f.origin.stat(f.cfg.Context(&in.InHeader), s.key); err != nil {
			return f.cfg.Status(err, "open", s.key)
		} else if !s.matches(e.Entry, &f.cfg) {
			return stale
		}
	}
	if truncate := in.Flags&syscall.O_TRUNC != 0; truncate || in.Flags&syscall.O_ACCMODE != syscall.O_RDONLY {
		return f.withFile(in.NodeId, "open", func(file file) error { return file.openWrite(in.Pid, truncate, out) })
	}
	out.Fh, out.OpenFlags = f.cfg.State.NextHandle()<<1, gofuse.FOPEN_NOFLUSH
	if !s.Written {
		out.OpenFlags |= gofuse.FOPEN_KEEP_CACHE
	}
	n.content.RLock()
	defer n.content.RUnlock()
	file{n, f}.addHandle(out.Fh)
	return gofuse.OK
}

func (f file) openWrite(thread uint32, truncate bool, out *gofuse.OpenOut) error {
	// Direct I/O attributes each write to its process and rules out shared mappings, which could
	// modify the file after it is closed.
	out.Fh, out.OpenFlags = f.fs.cfg.State.NextHandle()<<1|writeHandle, gofuse.FOPEN_DIRECT_IO
	if err := f.join(out.Fh, thread); err != nil {
		return err
	}
	err := f.countSurplus(out.Fh, thread)
	if err == nil && truncate {
		err = f.truncate(thread, 0)
	}
	if err != nil {
		f.leave(out.Fh) // the kernel does not release the handle of a failed open
		return err
	}
	f.addHandle(out.Fh)
	return nil
}

// ReadData reads from the staging file, if there is one, and otherwise from the stored object.
func (f *FS) ReadData(ctx context.Context, in *gofuse.ReadIn, alloc func(int) ([]byte, error)) (int, gofuse.Status) {
	n := f.nodes.get(in.NodeId)
	if n == nil {
		return 0, stale
	}
	n.content.RLock()
	defer n.content.RUnlock()
	file, s, off := file{n, f}, f.nodes.state(n), int64(in.Offset)
	file.addHandle(in.Fh)
	size := int(min(int64(in.Size), kernel.MaxReplyBytes, max(0, s.Size-off)))
	var buf []byte
	var err error
	switch {
	case s.Failed:
		return 0, stale
	case size == 0:
	case n.staged == nil:
		_, err = file.readStored(ctx, off, size, alloc)
	default:
		if buf, err = alloc(size); err == nil {
			_, err = n.staged.ReadAt(buf, off)
		}
	}
	return size, f.cfg.Status(err, "read", s.key)
}

// Write writes to the staging file. After a failed write, the file can no longer be stored.
func (f *FS) Write(_ <-chan struct{}, in *gofuse.WriteIn, data []byte) (uint32, gofuse.Status) {
	return uint32(len(data)), f.withFile(in.NodeId, "write", func(file file) error {
		file.addHandle(in.Fh)
		if err := file.join(in.Fh, in.Pid); err != nil {
			return file.discard(err)
		}
		if in.Offset+uint64(len(data)) > maxFileBytes {
			return file.discard(syscall.EFBIG)
		}
		if err := file.beginChange(in.Pid, in.Offset); err != nil {
			if file.current().Dirty { // the earlier writes are incomplete without this one
				return file.discard(err)
			}
			file.update(func(s *state) { s.Failed = true }) // likewise the later writes
			return err
		}
		return file.modify(maxFileBytes, func(s *staging.File) error { return s.Write(f.ctx, data, int64(in.Offset)) })
	})
}

// Flush is called for the close of each descriptor.
func (f *FS) Flush(_ <-chan struct{}, in *gofuse.FlushIn) gofuse.Status {
	if in.Fh&writeHandle == 0 {
		return gofuse.OK
	}
	f.storing.Add(1)
	defer f.storing.Add(-1)
	defer f.lockNode(in.NodeId)()
	return f.withFile(in.NodeId, "close", func(file file) error { return file.flush(in.Fh, in.Pid) })
}

// Fsync stores the file.
func (f *FS) Fsync(_ <-chan struct{}, in *gofuse.FsyncIn) gofuse.Status {
	f.storing.Add(1)
	defer f.storing.Add(-1)
	defer f.lockNode(in.NodeId)()
	return f.withFile(in.NodeId, "fsync", file.commit)
}

// Release frees a handle. It never stores data, because no caller would see the result.
func (f *FS) Release(_ <-chan struct{}, in *gofuse.ReleaseIn) {
	f.withFile(in.NodeId, "release", func(file file) error {
		if file.writers.handles[in.Fh] {
			file.leave(in.Fh)
		}
		if file.handles[in.Fh] {
			delete(file.handles, in.Fh)
			f.cfg.OpenFiles.Add(-1)
			f.cfg.Memory.Release(handleBytes)
			f.cfg.Descriptors.Release(1)
		}
		if len(file.handles) == 0 {
			file.update(func(s *state) { s.Failed = s.Failed || s.Dirty }) // an unlinked file
			file.closeStaged()
			file.closeReader()
		}
		return nil
	})
}

// resize implements truncate and ftruncate.
func (f file) resize(in *gofuse.SetAttrIn) error {
	handle, isOpen := in.GetFh()
	if isOpen {
		f.addHandle(handle)
	} else {
		handle = 0
	}
	if err := f.join(handle, in.Pid); err != nil {
		return err
	}
	err := f.truncate(in.Pid, in.Size)
	if !isOpen {
		defer f.leave(handle)
		if err == nil && len(f.writers.handles) == 1 { // no close will follow
			err = f.commit()
		}
	}
	return err
}

// SetAttr changes attributes. Permissions and times last only as long as the node.
func (f *FS) SetAttr(_ <-chan struct{}, in *gofuse.SetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	uid, setUID := in.GetUID()
	gid, setGID := in.GetGID()
	if setUID && uid != f.cfg.Owner.Uid || setGID && gid != f.cfg.Owner.Gid {
		return gofuse.EPERM
	}
	defer f.lockNode(in.NodeId)()
	return f.withFile(in.NodeId, "setattr", func(file file) error {
		if _, ok := in.GetSize(); ok {
			if err := file.resize(in); err != nil {
				return err
			}
		}
		file.update(func(s *state) {
			if mode, ok := in.GetMode(); ok {
				s.Mode = s.Mode&syscall.S_IFMT | mode&0o777
			}
			if t, ok := in.GetMTime(); ok {
				s.ModTime = t.UnixNano()
			}
		})
		f.setAttr(file.current(), &out.Attr)
		return nil
	})
}

// GetAttr returns the attributes of a node.
func (f *FS) GetAttr(_ <-chan struct{}, in *gofuse.GetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	n := f.nodes.get(in.NodeId)
	if n == nil {
		return stale
	}
	f.setAttr(f.nodes.state(n), &out.Attr)
	return gofuse.OK
}

func (f *FS) setAttr(s state, out *gofuse.Attr) {
	*out = gofuse.Attr{Ino: s.ID, Mode: s.Mode, Owner: f.cfg.Owner, Nlink: 1,
		Size: uint64(s.Size), Blocks: uint64(s.Size+511) / 512, Blksize: kernel.MaxReplyBytes}
	if s.Unlinked {
		out.Nlink = 0
	}
	t := time.Unix(0, s.ModTime)
	out.SetTimes(&t, &t, &t)
}

// StatFs reports ample free space, because a bucket has no capacity.
func (f *FS) StatFs(_ <-chan struct{}, _ *gofuse.InHeader, out *gofuse.StatfsOut) gofuse.Status {
	const unit, blocks = 1 << 12, 1 << 38
	*out = gofuse.StatfsOut{Bsize: unit, Frsize: unit, Blocks: blocks, Bfree: blocks, Bavail: blocks,
		Files: blocks, Ffree: blocks, NameLen: tree.MaxNameBytes}
	return gofuse.OK
}
