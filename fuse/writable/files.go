package writable

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"sync/atomic"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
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
	// handleBytes approximates the memory of an open file with its reader and the state of its second copy.
	handleBytes = 4 << 10

	stale = gofuse.Status(syscall.ESTALE)
)

// files serves the requests that open, use and close a file.
type files struct{ *core }

// awaitHandle returns OK if another handle fits, after a brief wait if other tenants are in the way.
// Otherwise it returns ENFILE, or EINTR if the wait was interrupted. Each handle may need a descriptor for
// a staging file.
func (f files) awaitHandle(h *gofuse.InHeader) gofuse.Status {
	if f.cfg.OpenFiles.Load() >= maxOpenFiles {
		return gofuse.Status(syscall.ENFILE)
	}
	ctx := f.cfg.Context(h)
	err := f.cfg.Memory.WaitShare(ctx, handleBytes)
	if err == nil {
		defer f.cfg.Memory.Release(handleBytes)
		err = f.cfg.Descriptors.WaitShare(ctx, 1)
	}
	switch {
	case err == nil:
		f.cfg.Descriptors.Release(1)
		return gofuse.OK
	case ctx.Err() != nil:
		return gofuse.EINTR
	}
	return gofuse.Status(syscall.ENFILE)
}

// writeHandleOf returns the number of the write handle that a request opens. A resent request gets
// the same number, so it does not open the file twice.
func writeHandleOf(h *gofuse.InHeader) uint64 { return kernel.RequestID(h)<<1 | writeHandle }

// Create adds a file that only this mount sees until it is stored.
func (f files) Create(_ <-chan struct{}, in *gofuse.CreateIn, name string, out *gofuse.CreateOut) gofuse.Status {
	if status := f.awaitHandle(&in.InHeader); !status.Ok() {
		return status
	}
	f.clearings.Remove(in.Pid)
	return f.withName(&in.InHeader, name, "create", func(ctx context.Context, key string) error {
		n, err := f.createNode(ctx, in, key)
		if err != nil {
			return err
		}
		id := f.nodes.state(n).ID
		status := f.withFile(&in.InHeader, id, "create", func(file file) error {
			err := file.openWrite(&in.InHeader, in.Flags, file.current().isNew(), &out.OpenOut)
			if err != nil {
				file.invalidate()
			}
			if in.Flags&(syscall.O_TRUNC|syscall.O_EXCL) == 0 {
				file.update(func(s *state) { s.edit = editJoinable })
			}
			return err
		})
		if !status.Ok() {
			f.endClaim(n, 0)
			f.nodes.forget(id, 1)
			return syscall.Errno(status)
		}
		f.setEntry(n, &out.EntryOut)
		return nil
	})
}

// createNode returns a new node, or the one that the previous process made for the same request. The
// kernel locks the directory from its failed lookup until the reply, so no other can have the name.
func (f files) createNode(ctx context.Context, in *gofuse.CreateIn, key string) (*node, error) {
	n := f.nodes.find(key)
	if kernel.IsResent(&in.InHeader) && f.nodes.state(n).changing() {
		return n, nil
	}
	creation := creationPlain
	if in.Flags&syscall.O_EXCL != 0 {
		var err error
		creation, err = f.claim(ctx, key)
		if err != nil {
			return nil, err
		}
	}
	n, err := f.nodes.create(key, tree.File)
	if err != nil {
		if creation == creationClaimed {
			f.releaseLease(objstore.TransientKey(key, forCreation), 0)
		}
		return nil, err
	}
	f.setCreator(n, in.Uid, in.Mode, in.Umask)
	f.nodes.update(n, func(s *state) { s.creation = creation })
	return n, nil
}

// createMode returns the permissions of a new node. If the mount's default mode lets the group or others write, those
// who may read the node may also write it, despite the umask. They could do so anyway through any other mount, which
// does not know the mode. Private and read-only nodes keep their mode.
func createMode(masked, umask, defaultMode uint32) uint32 {
	const ownerWrite, sharedRead = 0o200, 0o044
	mode := masked & 0o777
	if mode&ownerWrite == 0 {
		return mode
	}
	readersWrite := (mode & sharedRead) >> 1
	return mode | readersWrite&umask&defaultMode
}

// Open opens a file. If the node is outdated, it returns ESTALE, which makes the kernel repeat the lookup.
func (f files) Open(_ <-chan struct{}, in *gofuse.OpenIn, out *gofuse.OpenOut) gofuse.Status {
	if status := f.awaitHandle(&in.InHeader); !status.Ok() {
		return status
	}
	n := f.nodes.get(in.NodeId)
	s := f.nodes.state(n)
	if n == nil || s.isLost() {
		return stale
	}
	f.clearings.Remove(in.Pid)
	if s.version.kind == versionClaimed { // the next lookup shows what the origin has
		f.misses.Remove(s.key)
		return stale
	}
	if !s.changing() && !s.isUnlinked() && f.nodes.age(n) > lookupValidity {
		if e, err := f.origin.stat(f.cfg.Context(&in.InHeader), s.key); err != nil {
			return f.cfg.Status(err, "open", s.key)
		} else if !s.matches(e.Entry, &f.cfg) {
			return stale
		}
	}
	truncate := in.Flags&syscall.O_TRUNC != 0
	if truncate && s.Log && s.awaitsTimer() { // the previous version must include what was acknowledged
		if status := f.sync(in.InHeader, "open"); !status.Ok() {
			return status
		}
	}
	if truncate || in.Flags&syscall.O_ACCMODE != syscall.O_RDONLY {
		return f.withFile(&in.InHeader, in.NodeId, "open",
			func(file file) error { return file.openWrite(&in.InHeader, in.Flags, truncate, out) })
	}
	if err := f.recall(f.cfg.Context(&in.InHeader), n); err != nil {
		return f.cfg.Status(err, "open", s.key)
	}
	out.Fh = f.cfg.State.NextHandle() << 1
	out.OpenFlags = gofuse.FOPEN_NOFLUSH
	if s := f.nodes.state(n); !s.Written && !s.CaughtUp {
		out.OpenFlags |= gofuse.FOPEN_KEEP_CACHE
	}
	n.content.RLock()
	defer n.content.RUnlock()
	if f.isAbandoned(&in.InHeader) {
		return gofuse.EINTR
	}
	file{n, f.core}.addHandle(out.Fh)
	return gofuse.OK
}

func (f file) openWrite(h *gofuse.InHeader, flags uint32, truncate bool, out *gofuse.OpenOut) error {
	s := f.current()
	if s.isLost() || (!s.isAttached() && s.unsaved()) {
		return syscall.ESTALE // its writers were killed after the lookup
	}
	if err := f.fs.cfg.writeBehind().CheckWritable(); err != nil {
		return err
	}
	if f.fs.origin.forbids(s.key) {
		return syscall.EACCES
	}
	lost := f.fenceOpen(h, flags)
	if lost != nil && !errors.Is(lost, errLostLease) {
		return lost
	}
	out.Fh = writeHandleOf(h)
	// Direct I/O attributes each write to its process and rules out shared mappings, which could
	// modify the file after it is closed.
	out.OpenFlags = gofuse.FOPEN_DIRECT_IO
	w, err := f.join(out.Fh, h.Pid, opener)
	if err != nil {
		return err
	}
	if truncate {
		err = f.truncate(w, 0)
	}
	if err != nil {
		f.removeWriter(w) // the kernel does not release the handle of a failed open
		_ = f.conclude(nil)
		return err
	}
	f.update(func(s *state) { s.lostLease = cmp.Or(s.lostLease, lost) })
	f.noteOpenFlags(w, flags)
	f.addHandle(out.Fh)
	f.unaccessed.Store(flags&(syscall.O_ACCMODE|syscall.O_APPEND) == syscall.O_RDWR)
	return nil
}

// fenceOpen calls fence for a writer that opens the file. The version that it opens may be that of the lock's next
// holder, and a store at its exit or kill could not tell any more that it had the locked file open.
func (f file) fenceOpen(h *gofuse.InHeader, flags uint32) error {
	if flags&(syscall.O_APPEND|syscall.O_TRUNC) == syscall.O_APPEND {
		return nil
	}
	return f.fs.fence(f.fs.cfg.Context(h), h.Pid, nil)
}

// ReadData reads from the staging file, if there is one, and otherwise from the stored object.
func (f files) ReadData(ctx context.Context, in *gofuse.ReadIn, alloc func(int) ([]byte, error)) (int, gofuse.Status) {
	n := f.nodes.get(in.NodeId)
	if n == nil {
		return 0, stale
	}
	n.content.RLock()
	defer n.content.RUnlock()
	if f.isAbandoned(&in.InHeader) { // the handle may have been released
		return 0, gofuse.EINTR
	}
	file := file{n, f.core}
	s := f.nodes.state(n)
	off := int64(in.Offset)
	file.addHandle(in.Fh)
	n.unaccessed.Store(false)
	size := int(min(int64(in.Size), max(0, s.Size-off)))
	var buf []byte
	var err error
	switch {
	case s.isLost():
		return 0, stale
	case size == 0:
	case n.staged == nil:
		_, err = file.readStored(ctx, off, size, alloc)
	default:
		buf, err = alloc(size)
		if err == nil {
			_, err = n.staged.ReadAt(buf, off)
		}
	}
	return size, f.cfg.Status(err, "read", s.key)
}

// Write writes to the staging file. A synchronous write also stores the file.
func (f files) Write(_ <-chan struct{}, in *gofuse.WriteIn, data []byte) (uint32, gofuse.Status) {
	status := f.write(in, data)
	if status.Ok() && in.Flags&syscall.O_DSYNC != 0 { // part of O_SYNC, and also set for RWF_DSYNC
		status = f.sync(in.InHeader, "write")
	}
	return uint32(len(data)), status
}

// write makes a file catch up first if the version that it would append to is gone.
func (f files) write(in *gofuse.WriteIn, data []byte) gofuse.Status {
	mayCatchUp := true
	for attempts := 0; ; attempts++ {
		var outdated *node
		status := f.withFile(&in.InHeader, in.NodeId, "write", func(file file) error {
			file.addHandle(in.Fh)
			err := file.write(in, data, mayCatchUp)
			if errors.Is(err, errOutdated) {
				outdated = file.node
				return nil
			}
			return err
		})
		if outdated == nil {
			return status
		}
		ctx, cancel := f.cfg.WithCaller(f.ctx, &in.InHeader)
		if attempts > 0 {
			_ = backoff.Sleep(ctx, racePause(attempts-1)) // catchUp reports the end of ctx
		}
		mayCatchUp, _ = f.catchUp(ctx, outdated) // otherwise the next attempt reports the error
		cancel()
	}
}

// Flush handles the close of one descriptor. If this may be a writer's last close, Flush stores the file as needed.
func (f files) Flush(_ <-chan struct{}, in *gofuse.FlushIn) gofuse.Status {
	n := f.nodes.get(in.NodeId)
	if n == nil {
		return stale
	}
	if in.Fh&writeHandle == 0 {
		_ = locker(f).unlockOnClose(in, n) // only a kernel that ignores FOPEN_NOFLUSH gets here
		return gofuse.OK
	}
	started := time.Now()
	err := f.unlessKilled(&in.InHeader, func(ctx context.Context) error {
		closings, err := f.findClosings(n, in)
		for errors.Is(err, errUnknownFate) && backoff.Sleep(ctx, minClosePause) == nil {
			closings, err = f.findClosings(n, in)
		}
		for _, c := range closings {
			c.caller = &in.InHeader
			c.parent = new(atomic.Uint32)
			c.started = started
			if kernel.IsResent(c.caller) {
				c.cause = errRestarted
			}
			err = cmp.Or(err, c.run(ctx))
		}
		return err
	})
	err = cmp.Or(err, locker(f).unlockOnClose(in, n))
	return f.storeStatus(err, "close", f.nodes.state(n).key)
}

// findClosings calls file.flush if the caller is a writer. A child that only inherited the descriptor takes no
// lock, which an upload could be holding.
func (f files) findClosings(n *node, in *gofuse.FlushIn) (closings []closing, err error) {
	id, err := process.ID(in.Pid)
	before := f.nodes.state(n)
	switch {
	case err != nil && !process.Gone(err) && !errors.Is(err, fs.ErrPermission):
		return nil, errUnknownFate
	case err == nil && f.nodes.isWrittenBy(n, id):
		ctx, cancel := f.cfg.WithCaller(f.ctx, &in.InHeader)
		defer cancel()
		err = f.store(n, func(file file) (err error) {
			closings, err = file.flush(ctx, in.Fh, id, in.Pid)
			return err
		})
		return closings, err
	case before.isLost():
		return nil, errDiscarded
	case before.isEmptied() && f.inspections.Fate(in.Pid) == process.Killed:
		f.nodes.update(n, func(s *state) { s.childKilledAt = before.Changes })
	}
	return nil, nil // Release handles a writer that is not visible any more
}

// Fsync stores the file.
func (f files) Fsync(_ <-chan struct{}, in *gofuse.FsyncIn) gofuse.Status {
	return f.sync(in.InHeader, "fsync")
}

func (f files) sync(h gofuse.InHeader, op string) gofuse.Status {
	n := f.nodes.get(h.NodeId)
	if n == nil {
		return stale
	}
	n.unaccessed.Store(false)
	return f.storeStatus(f.syncNode(&h, n), op, f.nodes.state(n).key)
}

// syncNode stores n for the request h.
func (c *core) syncNode(h *gofuse.InHeader, n *node) error {
	return c.unlessKilled(h, func(ctx context.Context) error {
		return c.store(n, func(file file) error { return file.sync(ctx, h.Pid) })
	})
}

// Release frees a handle. No caller sees its result.
func (f files) Release(_ <-chan struct{}, in *gofuse.ReleaseIn) {
	n := f.nodes.get(in.NodeId)
	if n == nil {
		return
	}
	if in.Fh&writeHandle != 0 {
		_ = f.store(n, func(file file) error { return file.releaseWriters(in.Fh) }) // a loss is logged
	}
	locker(f).unlockHandle(n, in.Fh)
	f.withFile(&in.InHeader, in.NodeId, "release", func(file file) error {
		wasOpen := file.handles[in.Fh]
		file.readerMu.Lock()
		delete(file.handles, in.Fh)
		file.readerMu.Unlock()
		if wasOpen && in.Fh&writeHandle != 0 {
			file.noteIfUnaccessed()
			f.cfg.OpenFiles.Add(-1)
			f.cfg.Memory.Release(handleBytes)
			f.cfg.Descriptors.Release(1)
		}
		file.closeIfUnused()
		return nil
	})
}

// resize implements truncate and ftruncate. It requires core.paths.
func (f file) resize(ctx context.Context, in *gofuse.SetAttrIn) error {
	if f.current().isLost() {
		return errDiscarded
	}
	if s := f.current(); in.Size == 0 && s.Log && s.awaitsTimer() { // as in Open
		if err := f.commit(ctx); err != nil {
			return err
		}
	}
	handle, isOpen := in.GetFh()
	if isOpen {
		f.addHandle(handle)
		w, err := f.join(handle, in.Pid, heir)
		if err != nil {
			return err
		}
		return f.truncate(w, in.Size)
	}
	if err := f.fs.fence(ctx, in.Pid, nil); err != nil {
		return err
	}
	if err := f.truncate(nil, in.Size); err != nil || len(f.writers) > 0 {
		return err
	}
	return f.conclude(f.commit(ctx)) // no close will follow
}
