// Package dirlog stores the directory entries of a mount in a memory-mapped log.
//
// A node ID consists of a directory's serial number and the index of a record in that directory. The ID stays valid,
// even across restarts of the server, until a [Sweep] finds that the kernel no longer holds it. Lookups by name take
// constant time, and each name needs about 16 bytes of heap.
//
// All directories share one file, names.log. A change or deletion appends a record. Only timestamps and the flag that
// marks a dropped record are updated in place. [Store.Compact] frees the space of dropped records. If the disk is full
// or unresponsive, the log continues in memory, in a [Spill]. If the disk fails, [Store.Evacuate] moves the whole log
// to the spill. If that fails too, [Replace] starts an empty log there. An unreadable page raises a memory fault, so
// callers should use debug.SetPanicOnFault.
package dirlog

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore"
)

// RootID is the FUSE node ID of the mount's root.
const RootID = 1

// maxInitialAge is the greatest representable age when a store is opened. Ticks then last about seven
// years.
const maxInitialAge = 400 * 24 * time.Hour

// ErrMismatch means that a log belongs to another mount or format version.
var ErrMismatch = errors.New("directory log of another mount or version")

// errDropped means that a Sweep has dropped a directory. The caller should repeat the lookup.
var errDropped = fmt.Errorf("directory was reclaimed: %w", objstore.ErrChanged)

// A Store holds the directory entries of one mount. It is safe for concurrent use.
//
// A change takes writeMu and then mu, so either lock suffices for reading. Compaction holds only
// writeMu while it copies.
type Store struct {
	path      string
	spill     Spill
	firstTick time.Time       // time of tick 1
	created   time.Time       // creation time of the log
	onLost    func(error)     // called once if the log falls back to memory
	memory    *budget.Account // for the index on the heap
	spilled   *budget.Account // for the segments in memory
	disk      *budget.Account

	evacuated atomic.Bool // Evacuate has made its attempt

	segments atomic.Pointer[[]*segment]
	sweep    atomic.Pointer[Sweep] // in progress, or nil
	records  atomic.Int64
	waiters  atomic.Int64 // see NeedRoom

	writeMu     sync.Mutex
	file        *os.File // names.log, or nil
	head        *segment // starts with the identity record; stays mapped after a compaction
	end         int64    // append offset
	nextOnDisk  int64    // file offset of the next segment
	nextInSpill int64
	touched     int64     // file offset of the end of the last page made writable
	touchedAt   time.Time // when touched was set
	lost        bool      // the log has fallen back to memory
	copying     bool      // Compact has reserved new space
	lastChange  uint32    // see NoteChange; in seconds since 1970
	noHoles     bool      // the file system cannot free a part of a file

	mu     sync.RWMutex
	dirs   map[uint32]*Dir // by serial
	byNode map[uint64]*Dir // by node ID
	serial uint32          // last serial assigned
	total  Counts          // excludes deleted subtrees
}

// lock locks the store for a change.
func (s *Store) lock() {
	s.writeMu.Lock()
	s.mu.Lock()
}

func (s *Store) unlock() {
	s.mu.Unlock()
	s.writeMu.Unlock()
}

// A Spill is the memory in which the log continues when the disk fails. Without a File, that memory
// is private and lost on restart.
type Spill struct {
	File   *os.File // memory-backed; not closed by the Store
	Offset int64    // page-aligned start of the spill, initially the file size
	// Move, if set, atomically records that the whole log is now in File, starting at offset. The next process must use
	// that value as Offset, and ignore names.log.
	Move func(offset int64)
	// GuardIO, if set, runs the disk operation call with a timeout. If the timeout expires, GuardIO returns an error at
	// once and leaves the operation running. It runs the callback late when the operation finishes.
	GuardIO func(op string, call func() error, late func()) error
	// Accounts, if set, is charged for the log, on disk and in memory, and for its index.
	Accounts *budget.Group
}

// guard runs call through GuardIO, if set.
func (s *Spill) guard(op string, call func() error, late func()) error {
	if s.GuardIO == nil {
		return call()
	}
	return s.GuardIO(op, call, late)
}

// Create replaces any log in dir with an empty one. identity names the mount, and rootPrefix is the key prefix of the
// mount's root. A disk failure is not an error: the log falls back to memory, and onLost is called. Create returns
// [ErrNoMemory] if the budget has no room for the first records.
func Create(dir, identity, rootPrefix string, now time.Time, spill Spill, onLost func(error)) (*Store, error) {
	path := filepath.Join(dir, "names.log")
	made := new(*os.File)
	err := spill.guard("create directory log", func() (err error) {
		*made, err = createFile(dir, path)
		return err
	}, func() {
		if *made != nil {
			_ = (*made).Close()
		}
	})
	s := newStore(path, nil, now, spill, onLost)
	if err != nil {
		s.fallBack(err)
	} else {
		s.file = *made
	}
	if err := s.begin(identity, rootPrefix, now); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// begin writes the first records of an empty log.
func (s *Store) begin(identity, rootPrefix string, now time.Time) error {
	s.created = time.Unix(0, now.UnixNano())
	_, err := s.append(record{kind: kindIdentity, time: now.UnixNano(), name: layoutVersion + identity})
	if err != nil {
		return err
	}
	s.head = s.segmentAt(0)
	_, err = s.newDir(RootID, rootPrefix)
	return err
}

// createFile unlinks rather than truncates an old log, which an exiting process may still have
// mapped.
func createFile(dir, path string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	return os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
}

// fallBack continues the log in memory. s.writeMu must be held.
func (s *Store) fallBack(err error) {
	if s.lost {
		return
	}
	s.lost = true
	s.onLost(fmt.Errorf("directory log %s: %w", s.path, err))
}

// OpenFile loads an existing log, which must have no other writer. It takes ownership of f, and closes it after an
// error. f is nil if the whole log is in spill. Each entry is treated as verified at the time of its directory's last
// complete listing, or as expired if there was none. The error matches [ErrMismatch] if the log belongs to another
// mount or format version.
func OpenFile(f *os.File, identity string, now time.Time, spill Spill, onLost func(error)) (*Store, error) {
	path := "in memory"
	if f != nil {
		path = f.Name()
	}
	s := newStore(path, f, now, spill, onLost)
	if err := CatchFault(func() error { return s.load(identity, now) }); err != nil {
		return nil, errors.Join(fmt.Errorf("open directory log %s: %w", path, err), s.Close())
	}
	return s, nil
}

func newStore(path string, f *os.File, now time.Time, spill Spill, onLost func(error)) *Store {
	s := &Store{
		path: path, file: f, spill: spill, onLost: onLost, firstTick: now.Add(-maxInitialAge),
		nextInSpill: spill.Offset,
		dirs:        make(map[uint32]*Dir), byNode: make(map[uint64]*Dir),
		memory: spill.Accounts.Account(budget.Memory), disk: spill.Accounts.Account(budget.DiskBytes),
		spilled: spill.Accounts.Account(budget.Memory).OffHeap(),
	}
	s.segments.Store(new([]*segment))
	return s
}

// File returns names.log, or nil if the whole log is in memory. The caller must not close it.
func (s *Store) File() *os.File { return s.file }

// Close unmaps the log, which invalidates all Dirs. It releases the log's charges even if unmapping
// or closing the file fails.
func (s *Store) Close() error {
	s.lock()
	defer s.unlock()
	defer s.memory.Set(0)
	defer s.spilled.Set(0)
	defer s.disk.Set(0)
	segments := *s.segments.Swap(new([]*segment))
	if s.head != nil && !slices.Contains(segments, s.head) {
		segments = append(segments, s.head)
	}
	s.head = nil
	var errs []error
	for _, g := range segments {
		errs = append(errs, unix.Munmap(g.mem))
	}
	if s.file != nil {
		errs = append(errs, s.spill.guard("close directory log", s.file.Close, func() {}))
	}
	return errors.Join(errs...)
}

// Records returns the number of entry records, including superseded ones.
func (s *Store) Records() int64 { return s.records.Load() }

// Created returns the creation time of the log.
func (s *Store) Created() time.Time { return s.created }

// Counts returns totals over the known entries, excluding deleted subtrees.
func (s *Store) Counts() Counts {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.total
}

// Root returns the root directory.
func (s *Store) Root() *Dir {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.byNode[RootID]
}

// Owner returns the parent directory and record index of a node, or nil for the root and unknown
// IDs. It calls [Store.Use].
func (s *Store) Owner(id uint64) (*Dir, uint32) {
	s.Use(id)
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.owner(id), uint32(id)
}

// owner returns the directory that has the record of a node, or nil.
func (s *Store) owner(id uint64) *Dir {
	d := s.dirs[uint32(id>>32)]
	if d == nil {
		return nil
	}
	if _, ok := d.row(uint32(id)); !ok {
		return nil
	}
	return d
}

// exists reports whether id is the root or has a record.
func (s *Store) exists(id uint64) bool {
	return id == RootID || s.owner(id) != nil
}

// Known returns the directory with the given node ID, or nil if DirOf has not created it. It calls
// [Store.Use].
func (s *Store) Known(id uint64) *Dir {
	s.Use(id)
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.byNode[id]
}

// DirOf returns the directory with the given node ID and key prefix, creating it on first use. It
// returns [ErrNoMemory] if the budget is used up, and an error that matches [objstore.ErrChanged]
// if the node was reclaimed.
func (s *Store) DirOf(id uint64, prefix string) (*Dir, error) {
	if d := s.Known(id); d != nil {
		return d, nil
	}
	return s.newDir(id, prefix)
}

// AllDirs returns all directories in no particular order.
func (s *Store) AllDirs() []*Dir {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.Collect(maps.Values(s.dirs))
}

func (s *Store) newDir(id uint64, prefix string) (*Dir, error) {
	s.lock()
	defer s.unlock()
	if d := s.byNode[id]; d != nil {
		return d, nil
	}
	if !s.exists(id) {
		return nil, errDropped
	}
	serial := s.serial + 1
	for serial == 0 || s.dirs[serial] != nil { // only after 2^32 directories
		serial++
	}
	r := record{serial: serial, kind: kindSerial, size: id, name: prefix}
	off, err := s.append(r)
	if err != nil {
		return nil, err
	}
	s.serial = serial
	return s.addDir(r, off), nil
}

// addDir registers the directory of the kindSerial record at off. The store must be locked.
func (s *Store) addDir(r record, off int64) *Dir {
	d := &Dir{store: s, Serial: r.serial, ID: r.size, Prefix: r.name}
	d.offset = off
	if owner := s.owner(d.ID); owner != nil {
		index := uint32(d.ID)
		d.vanished = owner.vanished || owner.current(index) != index
		owner.children = append(owner.children, d)
	}
	s.dirs[d.Serial] = d
	s.byNode[d.ID] = d
	return d
}
