// Package dirlog stores the directory entries of a mount in an append-only, memory-mapped log.
//
// A node ID encodes the position of a record, so it stays valid for the life of the mount, across
// restarts of the server. Lookups by ID or name take constant time, and each name needs about 16
// bytes of heap.
//
// All directories share one file, names.log. A change or deletion appends a record; only listing
// times are updated in place. If the disk is full or unresponsive, the log continues in a [Spill].
// An unreadable page raises a memory fault, so callers should use debug.SetPanicOnFault.
package dirlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore/budget"
)

// Layout of names.log. Integers are little-endian.
const (
	segmentBytes = 1 << 20 // unit of mapping; records do not span segments
	recordAlign  = 8
	headerBytes  = 32
	maxLogBytes  = 1 << 35 // offsets are 32-bit multiples of recordAlign

	offLength = 0  // u32, padded record length; written last; 0 ends the log
	offSerial = 4  // u32, directory
	offSize   = 8  // u64
	offTime   = 16 // i64, nanoseconds since 1970; 0 = unknown
	offKind   = 24 // u8
	offFlags  = 25 // u8
	offName   = 26 // u16, bytes
	offETag   = 28 // u16, bytes as stored
)

// Record kinds in addition to tree.File and tree.Dir.
const (
	kindDeleted    = 3 // the name was deleted
	kindSerial     = 4 // assigns a serial to a directory; size is its node ID, name its key prefix
	kindFiller     = 5 // padding at the end of a segment
	kindIdentity   = 6 // first record; identifies the mount
	kindListed     = 7 // time of the last complete listing, or 0; updated in place
	kindInvalidate = 8 // invalidates earlier records that match the name as a prefix
)

// Record flags.
const (
	flagReplaces   = 1 << iota // supersedes an earlier record of the same name
	flagHexETag                // a 32-digit hexadecimal ETag stored as 16 bytes
	flagUnverified             // requested before an invalidation
	flagRecent                 // verified after the log was created
)

// RootID is the FUSE node ID of the mount's root.
const RootID = 1

// virtualRootID is the node ID of [Store.VirtualRoot]. The kernel never sees it.
const virtualRootID = 2

// rootSerial is the serial of the root, so entry IDs start at 1<<32.
const rootSerial = 1

// layoutVersion is the prefix of the identity record.
const layoutVersion = "shardwell names 2\n"

// epochBefore is the greatest representable age when a store is opened. Ticks then last about seven
// years.
const epochBefore = 400 * 24 * time.Hour

// ErrMismatch means that a log belongs to another mount or format version.
var ErrMismatch = errors.New("directory log of another mount or version")

// A Store holds the directory entries of one mount. It is safe for concurrent use. Lock order:
// Dir.mu, then Store.mu.
type Store struct {
	path    string
	spill   Spill
	epoch   time.Time // time of tick 1
	created time.Time // creation time of the log

	mu        sync.Mutex
	file      *os.File  // names.log, or nil
	end       int64     // append offset
	onDisk    int64     // segments in file
	spilled   int64     // segments in spill
	touched   int64     // 1-based number of the last page made writable
	touchedAt time.Time // when touched was set
	segments  atomic.Pointer[[][]byte]
	dirs      map[uint32]*Dir // by serial
	byNode    map[uint64]*Dir // by node ID
	serial    uint32          // last serial assigned
	memory    *budget.Account // nil is unlimited

	onLost func(error) // called once if the log falls back to memory
	lost   bool        // the log has fallen back to memory

	records atomic.Int64
	total   Counts // excludes deleted subtrees
}

// A Spill is the memory in which the log continues when the disk fails. Without a File, that memory
// is private and lost on restart.
type Spill struct {
	File   *os.File // memory-backed; not closed by the Store
	Offset int64    // page-aligned start of the spill, initially the file size
	// GuardIO, if set, runs a disk operation with a timeout. After a timeout it returns an error
	// and calls late once call has finished.
	GuardIO func(op string, call func() error, late func()) error
}

// guard runs call through GuardIO, if set.
func (s *Spill) guard(op string, call func() error, late func()) error {
	if s.GuardIO == nil {
		return call()
	}
	return s.GuardIO(op, call, late)
}

// Create replaces any log in dir with an empty one. identity names the mount and rootPrefix is the
// key prefix of its root. onLost is called if the log falls back to memory.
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
	s.created = time.Unix(0, now.UnixNano())
	if _, err := s.append(record{kind: kindIdentity, time: now.UnixNano(), name: layoutVersion + identity}); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	if _, err := s.newDir(RootID, rootPrefix); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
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

// fallBack continues the log in memory. s.mu must be held.
func (s *Store) fallBack(err error) {
	s.lost = true
	s.onLost(fmt.Errorf("directory log %s: %w", s.path, err))
}

// OpenFile loads a log that has no other writer and takes ownership of f, which is nil if the whole
// log is in spill. Entries count as verified at their directory's last complete listing, or else
// as expired.
func OpenFile(f *os.File, identity string, now time.Time, spill Spill, onLost func(error)) (*Store, error) {
	path := "in memory"
	if f != nil {
		path = f.Name()
	}
	s := newStore(path, f, now, spill, onLost)
	if err := s.load(identity, now); err != nil {
		return nil, errors.Join(fmt.Errorf("open directory log %s: %w", path, err), s.Close())
	}
	return s, nil
}

func newStore(path string, f *os.File, now time.Time, spill Spill, onLost func(error)) *Store {
	s := &Store{path: path, file: f, spill: spill, onLost: onLost, epoch: now.Add(-epochBefore), dirs: make(map[uint32]*Dir), byNode: make(map[uint64]*Dir)}
	s.segments.Store(&[][]byte{})
	return s
}

// File returns names.log, or nil if the whole log is in memory. The caller must not close it.
func (s *Store) File() *os.File { return s.file }

// Close unmaps the log, which invalidates all Dirs and Views.
func (s *Store) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.memory.Set(0)
	var errs []error
	for _, m := range *s.segments.Load() {
		errs = append(errs, unix.Munmap(m))
	}
	s.segments.Store(&[][]byte{})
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
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.total
}

// Root returns the root directory.
func (s *Store) Root() *Dir {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.dirs[rootSerial]
}

// Owner returns the parent directory and record index of a node, or nil for the root and unknown
// IDs.
func (s *Store) Owner(id uint64) (*Dir, uint32) {
	s.mu.Lock()
	d := s.dirs[uint32(id>>32)]
	s.mu.Unlock()
	if d == nil || uint32(id) >= d.Len() {
		return nil, 0
	}
	return d, uint32(id)
}

// Dir returns the directory with the given serial, or nil.
func (s *Store) Dir(serial uint32) *Dir {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.dirs[serial]
}

// Known returns the directory with the given node ID, or nil if DirOf has not created it.
func (s *Store) Known(id uint64) *Dir {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byNode[id]
}

// DirOf returns the directory with the given node ID and key prefix, creating it on first use.
func (s *Store) DirOf(id uint64, prefix string) (*Dir, error) {
	if d := s.Known(id); d != nil {
		return d, nil
	}
	return s.newDir(id, prefix)
}

// VirtualRoot returns the root of the directories that correspond to no keys. Counts and Dirs
// exclude them.
func (s *Store) VirtualRoot() (*Dir, error) { return s.DirOf(virtualRootID, "") }

// Dirs calls f for each non-virtual directory until f returns false.
func (s *Store) Dirs(f func(*Dir) bool) {
	s.mu.Lock()
	all := make([]*Dir, 0, len(s.dirs))
	for _, d := range s.dirs {
		if !d.Virtual {
			all = append(all, d)
		}
	}
	s.mu.Unlock()
	for _, d := range all {
		if !f(d) {
			return
		}
	}
}

func (s *Store) newDir(id uint64, prefix string) (*Dir, error) {
	owner, index := s.Owner(id) // nil for the root
	if owner != nil {
		owner.mu.RLock() // excludes a concurrent deletion
		defer owner.mu.RUnlock()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if d := s.byNode[id]; d != nil {
		return d, nil
	}
	serial := s.serial + 1
	if _, err := s.appendLocked(record{serial: serial, kind: kindSerial, size: id, name: prefix}); err != nil {
		return nil, err
	}
	s.serial = serial
	return s.addDir(serial, id, prefix, owner, index), nil
}

// addDir registers the directory at index in owner. s.mu and owner.mu must be held.
func (s *Store) addDir(serial uint32, id uint64, prefix string, owner *Dir, index uint32) *Dir {
	d := &Dir{store: s, Serial: serial, ID: id, Prefix: prefix, Virtual: id == virtualRootID}
	d.vanished = d.Virtual // excluded from counts
	s.dirs[serial], s.byNode[id] = d, d
	if owner != nil {
		d.Virtual = owner.Virtual
		owner.children = append(owner.children, d)
		d.vanished = owner.vanished || owner.current(index) != index
	}
	return d
}

// A record is the decoded form of a log record.
type record struct {
	serial uint32
	kind   uint8
	flags  uint8
	size   uint64
	time   int64
	name   string
	etag   string
}

func (s *Store) append(r record) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.appendLocked(r)
}

// appendLocked writes r and returns its offset. It stores the length last, so a crash leaves only
// whole records.
func (s *Store) appendLocked(r record) (int64, error) {
	etag := r.etag
	var packed [16]byte
	if packHex(&packed, etag) {
		etag, r.flags = string(packed[:]), r.flags|flagHexETag
	}
	n := (headerBytes + len(r.name) + len(etag) + recordAlign - 1) &^ (recordAlign - 1)
	if len(r.name) > 1<<16-1 || len(etag) > 1<<16-1 || n > segmentBytes {
		return 0, fmt.Errorf("directory log: name of %d bytes is too long", len(r.name))
	}
	if err := s.charge(r, n); err != nil {
		return 0, err
	}
	if room := segmentBytes - s.end%segmentBytes; int64(n) > room && room < segmentBytes {
		if s.touch(s.end, min(room, headerBytes)) {
			s.fill(room)
		}
	}
	if err := s.grow(s.end + int64(n)); err != nil {
		return 0, err
	}
	if !s.touch(s.end, int64(n)) {
		if err := s.grow(s.end + int64(n)); err != nil {
			return 0, err
		}
	}
	at := s.end
	b := s.at(at)[:n]
	binary.LittleEndian.PutUint32(b[offSerial:], r.serial)
	binary.LittleEndian.PutUint64(b[offSize:], r.size)
	binary.LittleEndian.PutUint64(b[offTime:], uint64(r.time))
	b[offKind], b[offFlags] = r.kind, r.flags
	binary.LittleEndian.PutUint16(b[offName:], uint16(len(r.name)))
	binary.LittleEndian.PutUint16(b[offETag:], uint16(len(etag)))
	copy(b[headerBytes:], r.name)
	copy(b[headerBytes+len(r.name):], etag)
	setLength(b, uint32(n))
	s.end += int64(n)
	return at, nil
}

// fill pads the rest of a segment. room is a multiple of 8, so the length always fits.
func (s *Store) fill(room int64) {
	b := s.at(s.end)
	if room >= headerBytes {
		b[offKind] = kindFiller
	}
	setLength(b, uint32(room))
	s.end += room
}

func setLength(b []byte, n uint32) {
	atomic.StoreUint32((*uint32)(unsafe.Pointer(&b[offLength])), n)
}
