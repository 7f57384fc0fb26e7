package fuse

import (
	"context"
	"errors"
	"sync"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A writableFS gives the readers of a writable mount the read path of a read-only one. It falls back
// to writable.FS for a file that has changed or moved since it was opened.
//
// An inode with passthrough is never opened for writing. The kernel would let the writer map the
// cache file, and the readers would keep the old content under an inode that has changed. The writer
// gets ESTALE instead, which makes the kernel look the name up again and open a new inode.
type writableFS struct {
	*writable.FS
	readPath
	opening nodeLocks // orders the choice of passthrough with the opens for writing
}

// resolve implements [nextfile.Config.Resolve].
func (f *writableFS) resolve(ctx context.Context, path string, effort namespace.Effort) (chunk.Object, error) {
	info, err := f.Predict(ctx, tree.DirPrefix(f.cfg.Prefix)+path, effort != namespace.QueryNever)
	return f.cfg.Bucket.Object(info), err
}

func (*writableFS) TryLookup(*gofuse.InHeader, string, *gofuse.EntryOut) (gofuse.Status, bool) {
	return gofuse.OK, false
}

func (f *writableFS) Open(cancel <-chan struct{}, in *gofuse.OpenIn, out *gofuse.OpenOut) gofuse.Status {
	defer f.opening.lock(in.NodeId)()
	if in.Flags&(syscall.O_ACCMODE|syscall.O_TRUNC) != syscall.O_RDONLY {
		if f.replaceIfBacked(in.NodeId) {
			return gofuse.Status(syscall.ESTALE)
		}
		return f.FS.Open(cancel, in, out)
	}
	if h := f.handles.openedBy(&in.InHeader); h != nil {
		h.setReply(out)
		out.OpenFlags &^= gofuse.FOPEN_KEEP_CACHE
		return gofuse.OK
	}
	if status := f.FS.Open(cancel, in, out); !status.Ok() {
		return status
	}
	var obj chunk.Object
	source, isStored := f.SourceOf(f.conn.Context(&in.InHeader), in.NodeId)
	if isStored {
		obj = f.cfg.Bucket.Object(source.Object)
	}
	h := makeHandle(out.Fh, &in.InHeader, obj)
	h.key = source.Key
	if isStored {
		h.isCurrent = func() bool { return f.IsCurrent(h.NodeID, source) }
	}
	h.buffered = !source.Detachable
	err := f.cfg.checkStored(obj.Key)
	if err == nil {
		err = f.handles.open(f.conn.Context(&in.InHeader), h)
	}
	if err != nil {
		f.FS.Release(cancel, &gofuse.ReleaseIn{InHeader: in.InHeader, Fh: out.Fh})
		return f.errs.report(toErrno(err), err, "open", h.key)
	}
	if h.Backing != 0 {
		h.setReply(out)
	}
	if isStored {
		f.observeOpen(h, out)
	}
	return gofuse.OK
}

// readers implements [writable.Config.Readers].
func (f *writableFS) readers(id uint64) writable.Readers {
	switch {
	case f.handles == nil || !f.handles.isOpen(id):
		return writable.NoReaders
	case f.handles.hasBacking(id):
		return writable.PassthroughReaders
	}
	return writable.ServedReaders
}

// replaceIfBacked reports whether a node has passthrough, and if so unbinds it from its name.
func (f *writableFS) replaceIfBacked(id uint64) bool {
	if !f.handles.hasBacking(id) {
		return false
	}
	f.Replace(id)
	return true
}

func (f *writableFS) SetAttr(cancel <-chan struct{}, in *gofuse.SetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	if _, truncates := in.GetSize(); truncates {
		defer f.opening.lock(in.NodeId)()
		if f.replaceIfBacked(in.NodeId) {
			return gofuse.Status(syscall.ESTALE)
		}
	}
	return f.FS.SetAttr(cancel, in, out)
}

func (f *writableFS) ReadData(ctx context.Context, in *gofuse.ReadIn, reply *kernel.ReadReply) (int, gofuse.Status) {
	h := f.handles.get(in.Fh)
	if h == nil || h.moved.Load() || h.isCurrent == nil || !h.isCurrent() {
		return f.FS.ReadData(ctx, in, reply.Alloc)
	}
	var buf []byte
	allocOnce := func(n int) (_ []byte, err error) {
		if buf == nil {
			buf, err = reply.Alloc(n)
		}
		if err == nil && len(buf) != n {
			return nil, objstore.ErrChanged // the file was resized between the two attempts
		}
		return buf, err
	}
	n, err := f.read(ctx, h, in, allocOnce, reply.Send)
	if errors.Is(err, objstore.ErrChanged) || errors.Is(err, objstore.ErrNotExist) {
		h.moved.Store(true)
		return f.FS.ReadData(ctx, in, allocOnce)
	}
	return n, f.errs.report(toErrno(err), err, "read", h.key)
}

func (f *writableFS) Release(cancel <-chan struct{}, in *gofuse.ReleaseIn) {
	f.handles.release(in.Fh)
	f.FS.Release(cancel, in)
}

// nodeLocks has a mutex for each node. The zero value is ready to use.
type nodeLocks struct {
	mu   sync.Mutex
	held map[uint64]chan struct{} // closed on unlock
}

func (l *nodeLocks) lock(id uint64) (unlock func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.held[id] != nil {
		released := l.held[id]
		l.mu.Unlock()
		<-released
		l.mu.Lock()
	}
	if l.held == nil {
		l.held = make(map[uint64]chan struct{})
	}
	l.held[id] = make(chan struct{})
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		close(l.held[id])
		delete(l.held, id)
	}
}
