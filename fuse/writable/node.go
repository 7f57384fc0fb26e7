package writable

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

var errDiscarded = errors.New("earlier changes to the file were discarded")

// A node is a kernel inode. An object that changes elsewhere gets a new node, so the content of a file node changes
// only through this mount, or when a lock or an append makes it catch up.
type node struct {
	inherited bool // the daemon loaded this node after a restart; never changes

	// Guarded by table.mu.
	state     state
	slot      int64
	checked   time.Time
	confirmed confirmation // of a directory

	saving sync.Mutex // held while the slot is written; acquired under table.mu, so that states are saved in order

	content  contentLock   // shared for reads; guards the fields below
	staged   *staging.File // the current content, or nil if that is the stored object
	writers  []*writer     // changes also require table.mu
	storeErr error         // why the close of a killed writer was waiting
	failure  error         // of the first failed modification
	// isSuperseded is set by the rule of a close, for a version whose writer opened the file later.
	isSuperseded bool
	isLastClose  bool      // a close that leaves no writer is storing the file
	isOffered    bool      // core.serveRecall is running
	nextUpload   time.Time // the earliest repetition of a failed periodic store

	upload sync.Mutex // held during the periodic store of a log; acquired under content
	// overdue is the store of a log that a close or sync has left to the timer, or nil.
	overdue atomic.Pointer[wait]

	polledAt   atomic.Int64 // see attributes.isPollDue
	unaccessed atomic.Bool  // opened with O_RDWR, and neither read nor written since; see noteIfUnaccessed

	locking   sync.Mutex    // held to change the node's locks; acquired before their lease, and never under content
	lockEpoch atomic.Uint64 // of that lease when a lock last made the node catch up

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
	if s.isUnlinked() && f.fs.cfg.Readers(s.ID) != NoReaders { // from before a restart
		return
	}
	f.endKeeping()
	if s.unsaved() {
		_ = f.discard(errKilled)
		if f.current().unsaved() { // the file system is stopping
			return
		}
	} else if s.content != contentStored { // unlinked, or lost already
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

// discard drops the changes that are not stored, makes the node unusable and returns cause. The
// next lookup creates a new node for the stored object. While the file system is stopping, discard
// leaves the file to the next process.
func (f file) discard(cause error) error {
	if f.fs.stopped() {
		return cause
	}
	f.awaitUpload()
	if !f.current().isLost() {
		f.recordLoss(cause)
	}
	f.invalidate()
	return cause
}

// invalidate makes the node permanently unusable.
func (f file) invalidate() {
	f.fs.endClaim(f.node, 0)
	f.update(func(s *state) {
		s.content = contentLost
		s.Writing = false
	})
	f.closeStaged()
	for len(f.writers) > 0 {
		f.removeWriter(f.writers[0])
	}
}
