package dirlog

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash/maphash"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/fuse/tree"
)

// A Dir holds the known entries of one directory. It is safe for concurrent use.
type Dir struct {
	Serial uint32 // upper half of its entries' node IDs
	ID     uint64 // node ID of the directory
	Prefix string // key prefix; empty or ending in "/"

	// Listing holds any state that the caller wants to attach to the Dir. This package does not use it.
	Listing atomic.Value

	store *Store
	dirState
}

// A dirState is guarded by the locks of the Store.
type dirState struct {
	rows
	next       uint32     // index of the next record
	generation Generation // incremented by Invalidate and Sweep.Evict
	offset     int64      // of the kindSerial record
	listed     int64      // offset of the kindListed record, or 0
	counts     Counts     // totals of the current records
	vanished   bool       // the directory or an ancestor was deleted
	dropped    bool       // reclaimed by a Sweep
	children   []*Dir
}

// rows has one row for each record that has not been dropped, ordered by index.
type rows struct {
	offsets  []uint32 // in units of recordAlign
	verified []uint32 // verification tick; 0 means never
	indexes  []uint32 // nil while each row's index is its number
	table    []uint32 // open-addressing table of newest row+1 by name
	names    uint32   // occupied slots in table
	replaced bool     // some record is superseded
}

// search returns the first row whose index is at least the given one.
func (r *rows) search(index uint32) int {
	if r.indexes == nil {
		return min(int(index), len(r.offsets))
	}
	row, _ := slices.BinarySearch(r.indexes, index)
	return row
}

// row returns the row of an index, or false if there is no such record.
func (r *rows) row(index uint32) (int, bool) {
	row := r.search(index)
	return row, row < len(r.offsets) && r.indexOf(row) == index
}

func (r *rows) indexOf(row int) uint32 {
	if r.indexes == nil {
		return uint32(row)
	}
	return r.indexes[row]
}

func (r *rows) offsetOf(row int) int64 { return int64(r.offsets[row]) * recordAlign }

// A Generation counts the invalidations of a directory.
type Generation uint32

// Generation returns a number that grows when d is invalidated or its records are evicted. Read it before sending an
// origin request, and pass it to Put or Remove with the response. They use it to detect a response that predates an
// invalidation.
func (d *Dir) Generation() Generation {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	return d.generation
}

// TimeResolution is the precision of verification times, which say when the origin last confirmed a record. They are
// rounded down to a multiple of TimeResolution.
const TimeResolution = time.Second / 16

// A View describes a record.
type View struct {
	Name    []byte
	Kind    tree.Kind
	Deleted bool // the name was deleted
	Dropped bool // reclaimed by a Sweep; Deleted and Replaces are then set, and the other fields are zero
	Size    int64
	ModTime int64 // nanoseconds since 1970, 0 = unknown
	ETag    string
	// NoETag marks a file whose version is unknown.
	NoETag bool
	// Replaces marks a record that supersedes another. A listing shows each name at the position of
	// its first record.
	Replaces bool
	// Regular marks a file that has the size of a symbolic link, but is known not to be one.
	Regular bool
}

// NodeID returns the node ID of a record.
func (d *Dir) NodeID(index uint32) uint64 { return uint64(d.Serial)<<32 | uint64(index) }

// Len returns the index that the next new record will get. It may exceed the number of records, because the indexes of
// dropped records are not reused.
func (d *Dir) Len() uint32 {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	return d.next
}

// Records returns the number of records that have not been dropped.
func (d *Dir) Records() int {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	return len(d.offsets)
}

// Seek returns the first index at or after index whose record has not been dropped. If there is no such record, the
// result is at least [Dir.Len].
func (d *Dir) Seek(index uint32) uint32 {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	row := d.search(index)
	if row == len(d.offsets) {
		return max(index, d.next)
	}
	return d.indexOf(row)
}

// Indexes calls yield with the index of each record, in order, until yield returns false. It omits records that are
// added during the iteration.
func (d *Dir) Indexes(yield func(uint32) bool) {
	end := d.Len()
	i := d.Seek(0)
	for i < end && yield(i) {
		i = d.Seek(i + 1)
	}
}

// View returns the record at index. It fills in the ETag field only if etag is true.
func (d *Dir) View(index uint32, etag bool) View {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	row, ok := d.row(index)
	if !ok {
		return View{Dropped: true, Deleted: true, Replaces: true}
	}
	v := d.store.view(d.offsets[row], etag)
	v.Name = bytes.Clone(v.Name)
	return v
}

// SetRegular sets [View.Regular] of the record at index. It does nothing if the log's disk has failed.
func (d *Dir) SetRegular(index uint32, regular bool) {
	d.store.lock()
	defer d.store.unlock()
	row, ok := d.row(index)
	if ok && d.peek(row).Regular != regular && d.store.touchHeader(d.offsetOf(row)) == nil {
		d.store.at(d.offsetOf(row))[offFlags] ^= flagRegular
	}
}

// peek returns a View whose name is valid only while the store is locked.
func (d *Dir) peek(row int) View { return d.store.view(d.offsets[row], false) }

func (s *Store) view(off uint32, etag bool) View {
	b := s.at(int64(off) * recordAlign)
	name := int(binary.LittleEndian.Uint16(b[offName:]))
	v := View{
		Name:     b[headerBytes : headerBytes+name : headerBytes+name],
		Kind:     tree.Kind(b[offKind]),
		Deleted:  b[offKind] == kindDeleted,
		Size:     int64(binary.LittleEndian.Uint64(b[offSize:])),
		ModTime:  int64(binary.LittleEndian.Uint64(b[offTime:])),
		Replaces: b[offFlags]&flagReplaces != 0,
		Regular:  b[offFlags]&flagRegular != 0,
	}
	n := int(binary.LittleEndian.Uint16(b[offETag:]))
	v.NoETag = v.Kind == tree.File && n == 0
	if etag && n > 0 {
		raw := b[headerBytes+name : headerBytes+name+n]
		if b[offFlags]&flagHexETag != 0 {
			v.ETag = hex.EncodeToString(raw)
		} else {
			v.ETag = string(raw)
		}
	}
	return v
}

// resembles reports whether v is a file with the size of e and, if both have one, its time. It compares whole seconds,
// which is the precision of a HEAD response.
func (v View) resembles(e tree.Entry) bool {
	sameTime := v.ModTime == 0 || e.ModTime.IsZero() || time.Unix(0, v.ModTime).Unix() == e.ModTime.Unix()
	return v.Kind == tree.File && v.Size == e.Size && sameTime
}

// Find returns the newest record of name, which may be a deletion.
func (d *Dir) Find(name string) (index uint32, ok bool) {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	slot, ok := d.slot(name)
	if !ok {
		return 0, false
	}
	return d.indexOf(int(d.table[slot] - 1)), true
}

// Current returns the newest record with the same name as the record at index.
func (d *Dir) Current(index uint32) uint32 {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	return d.current(index)
}

// current implements Current. The store must be locked.
func (d *Dir) current(index uint32) uint32 {
	row, ok := d.row(index)
	if !ok {
		return index
	}
	return d.indexOf(d.newest(row))
}

// newest returns the last row with the same name as the given one.
func (d *Dir) newest(row int) int {
	if !d.replaced {
		return row
	}
	slot, _ := d.slot(string(d.peek(row).Name))
	return int(d.table[slot] - 1)
}

// Put records that e existed at the given time. It returns the index of the newest record with e's name, and whether
// this call appended that record.
//
// Put ignores e if the existing record was verified later, unless e supplies a missing ETag for that record. q is the
// result of [Dir.Generation] from before the origin request. If the generation has changed since then, e is treated as
// unverified.
//
// Put returns [ErrNoMemory] if the budget is used up, and an error that matches [objstore.ErrChanged] if d was
// reclaimed.
func (d *Dir) Put(e tree.Entry, at time.Time, q Generation) (index uint32, changed bool, err error) {
	d.store.lock()
	defer d.store.unlock()
	slot, known := d.slot(e.Name)
	r := record{serial: d.Serial, kind: uint8(e.Kind), size: uint64(e.Size), name: e.Name, etag: e.ETag}
	if !e.ModTime.IsZero() {
		r.time = e.ModTime.UnixNano()
	}
	if known {
		row := int(d.table[slot] - 1)
		old := d.store.view(d.offsets[row], true)
		same := tree.Entry{Kind: old.Kind, Size: old.Size, ETag: old.ETag}.SameVersion(e)
		t := d.ticks(at, q)
		suppliesETag := old.NoETag && e.ETag != "" && old.resembles(e)
		outdated := t < d.verified[row] && !suppliesETag
		unchanged := !old.Deleted && same
		if outdated || unchanged || keepsDir(old, t) {
			d.verified[row] = max(d.verified[row], t)
			return d.indexOf(row), false, nil
		}
		r.flags = flagReplaces
	}
	index, err = d.add(r, slot, known, d.ticks(at, q))
	return index, err == nil, err
}

// Remove records that name did not exist at the given time, with the rules and errors of
// [Dir.Put].
func (d *Dir) Remove(name string, at time.Time, q Generation) error {
	d.store.lock()
	defer d.store.unlock()
	slot, known := d.slot(name)
	if !known {
		return nil
	}
	row := int(d.table[slot] - 1)
	old := d.peek(row)
	if t := d.ticks(at, q); t < d.verified[row] || old.Deleted || keepsDir(old, t) {
		d.verified[row] = max(d.verified[row], t)
		return nil
	}
	_, err := d.add(record{serial: d.Serial, kind: kindDeleted, flags: flagReplaces, name: name}, slot, true,
		d.ticks(at, q))
	return err
}

// keepsDir reports whether old is a directory that a response with tick t is too
// unreliable to replace. Replacing a directory discards its node ID.
func keepsDir(old View, t uint32) bool { return old.Kind == tree.Dir && t <= longAgo }

// add appends r and indexes it. The store must be locked.
func (d *Dir) add(r record, slot uint32, known bool, verified uint32) (uint32, error) {
	if d.dropped {
		return 0, errDropped
	}
	if d.next == math.MaxUint32 {
		return 0, fmt.Errorf("directory %q has changed 2^32 times: mount it again", d.Prefix)
	}
	r.flags |= d.store.verificationFlags(verified)
	off, err := d.store.append(r)
	if err != nil {
		return 0, err
	}
	return d.index(off, r.name, slot, known, verified), nil
}

// index assigns the next index to the record at off and counts it. The store must be locked.
func (d *Dir) index(off int64, name string, slot uint32, known bool, verified uint32) uint32 {
	var was Counts
	var wasID uint64
	if known {
		last := int(d.table[slot] - 1)
		was = d.peek(last).counts()
		wasID = d.NodeID(d.indexOf(last))
	}
	index := d.next
	d.next++
	d.addRow(index, uint32(off/recordAlign), verified, name, slot, known)
	d.store.count(d, was, d.peek(len(d.offsets)-1).counts(), wasID)
	d.store.records.Add(1)
	return index
}

// addRow adds a record to the tables. slot and known are the results of d.slot(name).
func (d *Dir) addRow(index, off, verified uint32, name string, slot uint32, known bool) {
	row := uint32(len(d.offsets))
	if d.indexes != nil || index != row {
		for i := uint32(len(d.indexes)); i < row; i++ { // the first gap
			d.indexes = append(d.indexes, i)
		}
		d.indexes = append(d.indexes, index)
	}
	d.offsets = append(d.offsets, off)
	d.verified = append(d.verified, verified)
	if known {
		d.replaced = true
		d.table[slot] = row + 1
		return
	}
	if uint64(d.names+1)*5 > uint64(len(d.table))*4 { // load factor 0.8
		d.rehash()
		slot, _ = d.slot(name)
	}
	d.table[slot] = row + 1
	d.names++
}

var seed = maphash.MakeSeed()

// slot returns the table slot that holds name, or else the free slot for it. The store must be locked.
func (d *Dir) slot(name string) (uint32, bool) {
	if len(d.table) == 0 {
		return 0, false
	}
	mask := uint32(len(d.table) - 1)
	for i := uint32(maphash.String(seed, name)) & mask; ; i = (i + 1) & mask {
		v := d.table[i]
		if v == 0 {
			return i, false
		}
		if string(d.store.view(d.offsets[v-1], false).Name) == name {
			return i, true
		}
	}
}

// rehash doubles the table. The store must be locked.
func (d *Dir) rehash() {
	old := d.table
	d.table = make([]uint32, max(8, 2*len(old)))
	mask := uint32(len(d.table) - 1)
	for _, v := range old {
		if v == 0 {
			continue
		}
		i := uint32(maphash.Bytes(seed, d.store.view(d.offsets[v-1], false).Name)) & mask
		for d.table[i] != 0 {
			i = (i + 1) & mask
		}
		d.table[i] = v
	}
}

// packHex decodes etag if it consists of 32 lower-case hexadecimal digits.
func packHex(to *[16]byte, etag string) bool {
	if len(etag) != 2*len(to) {
		return false
	}
	for i := range len(etag) {
		if c := etag[i]; (c < '0' || c > '9') && (c < 'a' || c > 'f') {
			return false
		}
	}
	_, err := hex.Decode(to[:], []byte(etag))
	return err == nil
}
