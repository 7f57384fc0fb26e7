package writable

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// copyStepBytes is the buffer size for copying an object to a staging file.
const copyStepBytes = 1 << 20

var errDiscarded = errors.New("earlier changes to the file were discarded")

// A node is a kernel inode. The content of a file node changes only through this mount: an object
// that changes elsewhere gets a new node.
type node struct {
	inherited bool // the daemon loaded this node after a restart; never changes

	// Guarded by table.mu.
	state     state
	slot      int64
	checked   time.Time
	confirmed confirmation // of a directory

	saving sync.Mutex // held while the slot is written; acquired under table.mu, so that states are saved in order

	content    contentLock   // shared for reads; guards the fields below
	staged     *staging.File // the current content, or nil if that is the stored object
	writers    []*writer     // changes also require table.mu
	storeErr   error         // why the close of a killed writer was waiting
	failure    error         // of the first failed modification
	nextUpload time.Time     // the earliest repetition of a failed periodic store

	upload sync.Mutex // held during the periodic store of a log; acquired under content
	// overdue is the store of a log that a close or sync has left to the timer, or nil.
	overdue atomic.Pointer[wait]

	unaccessed atomic.Bool // opened with O_RDWR, and neither read nor written since; see noteIfUnaccessed

	unlinks    atomic.Int32                       // that wait for content
	endAttempt atomic.Pointer[context.CancelFunc] // cancels the latest attempt of a close, if any

	readerMu sync.Mutex               // guards the fields below while content is shared
	readers  map[objstore.Info]Reader // by source
	source   objstore.Info            // the one that was opened last
	handles  map[uint64]bool          // rebuilt from requests after a restart
}

// A contentLock is a read-write lock whose holder can admit readers without admitting another writer.
type contentLock struct {
	writer  sync.Mutex
	readers sync.RWMutex
}

func (l *contentLock) RLock()   { l.readers.RLock() }
func (l *contentLock) RUnlock() { l.readers.RUnlock() }

func (l *contentLock) Lock() {
	l.writer.Lock()
	l.readers.Lock()
}

func (l *contentLock) TryLock() bool {
	locked := l.writer.TryLock()
	if locked && !l.readers.TryLock() {
		l.writer.Unlock()
		return false
	}
	return locked
}

func (l *contentLock) Unlock() {
	l.readers.Unlock()
	l.writer.Unlock()
}

func (l *contentLock) admitReaders() (exclude func()) {
	l.readers.Unlock()
	return l.readers.Lock
}

// mayBeOpen reports whether a program can have a descriptor of n. Handles from before a restart are unknown.
func (n *node) mayBeOpen() bool {
	n.readerMu.Lock()
	defer n.readerMu.Unlock()
	return n.inherited || len(n.handles) > 0
}

func (n *node) closeReader() {
	for _, r := range n.readers {
		r.Close()
	}
	n.readers = nil
}

// A file is a node whose content lock the caller holds.
type file struct {
	*node
	fs *core
}

func (f file) current() state             { return f.fs.nodes.state(f.node) }
func (f file) update(change func(*state)) { f.fs.nodes.update(f.node, change) }

// addHandle records an open handle. It is idempotent.
func (f file) addHandle(handle uint64) {
	f.readerMu.Lock()
	defer f.readerMu.Unlock()
	if f.handles == nil {
		f.handles = make(map[uint64]bool)
	}
	isNew := !f.handles[handle]
	f.handles[handle] = true
	if isNew && handle&writeHandle != 0 { // the session's handle table counts the others
		f.fs.cfg.OpenFiles.Add(1)
		f.fs.cfg.Memory.Force(handleBytes) // awaitHandle has checked the budget, or the handle is inherited
		f.fs.cfg.Descriptors.Force(1)
	}
}

// closeIfUnused frees the content of a file that has no handles.
func (f file) closeIfUnused() {
	s := f.current()
	if len(f.handles) > 0 || len(f.writers) > 0 || s.awaitsTimer() {
		return
	}
	if s.unsaved() {
		_ = f.discard(errKilled)
		if f.current().unsaved() { // the file system is stopping
			return
		}
	} else if s.Dirty { // an unlinked file
		f.invalidate()
	}
	f.closeStaged()
	f.closeReader()
}

func (f file) closeStaged() {
	f.update(func(s *state) { s.Staging = 0 })
	if f.staged != nil {
		f.staged.Close()
		f.staged = nil
	}
}

// modify applies a change to the staging file. The change preserves at most the first keep bytes of the content. If the
// daemon is killed, the saved state allows the next daemon to repeat the change.
func (f file) modify(keep int64, change func(*staging.File) error) error {
	if f.current().Failed {
		// The kernel turns an error in a large write into a short count, so repeat the cause.
		return cmp.Or(f.failure, errDiscarded)
	}
	if err := f.rememberAttempt(); err != nil {
		return f.failChange(err)
	}
	id, err := f.stage(keep)
	if err != nil {
		return f.failChange(err)
	}
	f.fs.nodes.updateContent(f.node, func(s *state) {
		s.Staging = id
		s.Size = min(keep, f.staged.Size())
		s.Changes++
		s.Dirty = true
		s.Written = true
	})
	if err := change(f.staged); err != nil {
		return f.failChange(err)
	}
	f.fs.nodes.updateContent(f.node, func(s *state) {
		s.Size = f.staged.Size()
		s.ModTime = time.Now().UnixNano()
	})
	return nil
}

// failChange handles a failed write or truncation, and returns cause. A log only loses that change.
// Any other file would be incomplete without it, and is discarded.
func (f file) failChange(cause error) error {
	s := f.current()
	if f.fs.stopped() || (s.Log && (f.staged == nil || f.staged.Truncate(f.fs.ctx, s.Size) == nil)) {
		return cause
	}
	f.failure = cause
	return f.discard(cause)
}

// stage returns the ID of the staging file. If there is none, it creates one with at most the first
// keep bytes of the object.
func (f file) stage(keep int64) (staging.ID, error) {
	s := f.current()
	if f.staged != nil {
		return s.Staging, nil
	}
	staged, err := f.fs.cfg.Backend.Create()
	if err != nil {
		return 0, err
	}
	id, err := staged.Persist()
	if err == nil {
		write := func(data []byte, off int64) error { return staged.Write(f.fs.ctx, data, off) }
		err = f.copyStored(f.fs.ctx, min(keep, s.StoredSize), write)
	}
	if err != nil {
		staged.Close()
		return 0, err
	}
	f.staged = staged
	return id, nil
}

// copyStored passes the first size bytes of the stored object to write, in order.
func (f file) copyStored(ctx context.Context, size int64, write func(data []byte, off int64) error) error {
	defer f.closeReader()
	buf := make([]byte, min(size, copyStepBytes))
	alloc := func(n int) ([]byte, error) { return buf[:n], nil }
	for off := int64(0); off < size; off += copyStepBytes {
		data, err := f.readStored(ctx, off, int(min(copyStepBytes, size-off)), alloc)
		if err != nil {
			return err
		}
		if err := write(data, off); err != nil {
			return err
		}
	}
	return nil
}

// write serves a WRITE request. The kernel chooses the offset of an append, so a resent request
// writes the same bytes again.
func (f file) write(in *gofuse.WriteIn, data []byte) error {
	if f.current().Failed {
		return cmp.Or(f.failure, errDiscarded)
	}
	w, err := f.join(in.Fh, in.Pid, heir)
	if err != nil {
		return f.failChange(err)
	}
	if in.Offset+uint64(len(data)) > maxFileBytes {
		return f.failChange(syscall.EFBIG)
	}
	if len(data) > 1 { // NumPy writes one byte to extend the file that it is about to map
		f.unaccessed.Store(false)
	}
	f.detectLog(w, in, data)
	f.setStake(w, author)
	f.fs.nodes.updateContent(f.node, func(s *state) {
		s.noteChange(int64(in.Offset))
		s.Killed = false // the close or death of w stores the file
	})
	return f.modify(maxFileBytes, func(staged *staging.File) error {
		f.stream(staged)
		return staged.Write(f.fs.ctx, data, int64(in.Offset))
	})
}

// noteChange updates Appended before a write at off, or a truncation to that size.
func (s *state) noteChange(off int64) {
	if off < s.Size {
		s.Appended = false
		s.rewrittenAt = s.Changes + 1
	} else if !s.Dirty || s.isNew() {
		s.Appended = true
	}
}

// stream lets the backend send a file early. A log is stored from copies, and an unlinked file never.
func (f file) stream(staged *staging.File) {
	streamer, ok := f.fs.cfg.Backend.(Streamer)
	s := f.current()
	if ok && !s.Log && !s.Unlinked {
		streamer.Stream(staged, s.key, s.version)
	}
}

// truncate sets the size on behalf of w, which is nil if the caller has no handle.
func (f file) truncate(w *writer, size uint64) error {
	s := f.current()
	if size > maxFileBytes {
		return f.failChange(syscall.EFBIG)
	}
	if size == 0 && s.Size == 0 && !s.Dirty && !s.Failed {
		// Programs truncate a lock file each time they poll it, which must not cost an upload.
		f.update(func(s *state) { s.ModTime = time.Now().UnixNano() })
		return nil
	}
	if size == 0 && s.Size > 0 {
		if err := f.startOver(); err != nil {
			return f.failChange(err)
		}
	}
	f.update(func(s *state) { s.noteChange(int64(size)) })
	for _, other := range f.writers {
		if other == w || w == nil { // without a handle, the caller leaves the store to the writers
			f.setStake(other, max(other.Stake, truncator))
		}
	}
	return f.modify(int64(size), func(s *staging.File) error { return s.Truncate(f.fs.ctx, int64(size)) })
}

// startOver is called before a truncation to zero, and resets the state that earlier writers have left. If a killed
// writer's data is still waiting for upload, it is set aside, because the new content may never be stored.
func (f file) startOver() error {
	if s := f.current(); s.Killed && s.unsaved() {
		if err := f.rememberAttempt(); err != nil { // needs the staging file, which recordLoss takes
			return err
		}
		f.recordLoss(errKilled)
	}
	for _, w := range f.writers {
		w.SyncFailed = false
		f.setStake(w, min(w.Stake, bystander))
	}
	f.update(func(s *state) {
		s.Log = false
		s.Killed = false
		s.Torn = false
	})
	return nil
}

// discard drops the changes that are not stored, makes the node unusable and returns cause. The
// next lookup creates a new node for the stored object. While the file system is stopping, discard
// leaves the file to the next process.
func (f file) discard(cause error) error {
	if f.fs.stopped() {
		return cause
	}
	f.awaitUpload()
	if !f.current().Failed {
		f.recordLoss(cause)
	}
	f.invalidate()
	return cause
}

// invalidate makes the node permanently unusable.
func (f file) invalidate() {
	f.update(func(s *state) {
		s.Failed = true
		s.Writing = false
	})
	f.closeStaged()
	for len(f.writers) > 0 {
		f.removeWriter(f.writers[0])
	}
}
