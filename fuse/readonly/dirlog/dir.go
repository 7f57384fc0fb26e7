package dirlog

import (
	"encoding/binary"
	"encoding/hex"
	"hash/maphash"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse/tree"
)

// A Dir holds the known entries of one directory. It is safe for concurrent use.
type Dir struct {
	Serial  uint32 // upper half of its entries' node IDs
	ID      uint64 // node ID of the directory
	Prefix  string // key prefix; empty or ending in "/"
	Virtual bool   // below [Store.VirtualRoot]

	store *Store

	mu         sync.RWMutex
	offsets    []uint32   // record offsets in units of recordAlign
	verified   []uint32   // verification tick per record; 0 means never
	table      []uint32   // open-addressing table of newest index+1 by name
	names      uint32     // occupied slots in table
	replaced   bool       // some record is superseded
	generation Generation // incremented by Invalidate
	listed     int64      // offset of the kindListed record, or 0

	// Guarded by Store.mu.
	counts   Counts // totals of the current records
	vanished bool   // the directory or an ancestor was deleted
	children []*Dir
}

// A Generation counts the invalidations of a directory.
type Generation uint32

// Generation returns the current generation. Callers read it before an origin request and pass it
// to Put or Remove with the response.
func (d *Dir) Generation() Generation {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.generation
}

// tick is the resolution of verification times, which are rounded down.
const tick = time.Second / 16

// A View describes a record. Name points into the log and is valid until the store is closed.
type View struct {
	Name    []byte
	Kind    tree.Kind
	Deleted bool // the name was deleted
	Size    int64
	ModTime int64 // nanoseconds since 1970, 0 = unknown
	ETag    string
	// NoETag marks a file whose version is unknown.
	NoETag bool
	// Replaces marks a record that supersedes another. A listing shows each name at the position of
	// its first record.
	Replaces bool
}

// NodeID returns the node ID of a record.
func (d *Dir) NodeID(index uint32) uint64 { return uint64(d.Serial)<<32 | uint64(index) }

// Len returns the number of records.
func (d *Dir) Len() uint32 {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return uint32(len(d.offsets))
}

// View returns the record at index, which must be less than Len. It sets ETag, which allocates,
// only if etag is true.
func (d *Dir) View(index uint32, etag bool) View {
	d.mu.RLock()
	off := d.offsets[index]
	d.mu.RUnlock()
	return d.store.view(off, etag)
}

// Entry returns a copy of the record at index.
func (d *Dir) Entry(index uint32) (e tree.Entry, gone bool) {
	v := d.View(index, true)
	e = tree.Entry{Name: string(v.Name), Kind: v.Kind, Size: v.Size, ETag: v.ETag}
	if v.ModTime != 0 {
		e.ModTime = time.Unix(0, v.ModTime)
	}
	return e, v.Deleted
}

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

// Find returns the newest record of name, which may be a deletion.
func (d *Dir) Find(name string) (index uint32, ok bool) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	slot, ok := d.slot(name)
	if !ok {
		return 0, false
	}
	return d.table[slot] - 1, true
}

// Current returns the newest record with the same name as the record at index.
func (d *Dir) Current(index uint32) uint32 {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.current(index)
}

// current implements Current. d.mu must be held.
func (d *Dir) current(index uint32) uint32 {
	if !d.replaced {
		return index
	}
	if slot, ok := d.slot(string(d.store.view(d.offsets[index], false).Name)); ok {
		return d.table[slot] - 1
	}
	return index
}

// Put records that e existed at the given time. It returns the newest record of the name and
// whether it appended one. Put ignores a response older than the current record and treats one from
// an earlier generation as unverified.
func (d *Dir) Put(e tree.Entry, at time.Time, q Generation) (index uint32, changed bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	slot, known := d.slot(e.Name)
	r := record{serial: d.Serial, kind: uint8(e.Kind), size: uint64(e.Size), name: e.Name, etag: e.ETag}
	if !e.ModTime.IsZero() {
		r.time = e.ModTime.UnixNano()
	}
	if known {
		index = d.table[slot] - 1
		old := d.store.view(d.offsets[index], true)
		same := tree.Entry{Kind: old.Kind, Size: old.Size, ETag: old.ETag}.SameVersion(e)
		if t := d.ticks(at, q); t < d.verified[index] || !old.Deleted && same || keepsDir(old, t) {
			d.verified[index] = max(d.verified[index], t)
			return index, false, nil
		}
		r.flags = flagReplaces
	}
	index, err = d.add(r, slot, known, d.ticks(at, q))
	return index, err == nil, err
}

// Remove records that name did not exist at the given time, under the same rules as Put.
func (d *Dir) Remove(name string, at time.Time, q Generation) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	slot, known := d.slot(name)
	if !known {
		return nil
	}
	index := d.table[slot] - 1
	old := d.store.view(d.offsets[index], false)
	if t := d.ticks(at, q); t < d.verified[index] || old.Deleted || keepsDir(old, t) {
		d.verified[index] = max(d.verified[index], t)
		return nil
	}
	_, err := d.add(record{serial: d.Serial, kind: kindDeleted, flags: flagReplaces, name: name}, slot, true, d.ticks(at, q))
	return err
}

// keepsDir reports whether old is a directory that a response with tick t is too
// unreliable to replace. Replacing a directory discards its node ID.
func keepsDir(old View, t uint32) bool { return old.Kind == tree.Dir && t <= longAgo }

// add appends r and indexes it. d.mu must be held.
func (d *Dir) add(r record, slot uint32, known bool, verified uint32) (uint32, error) {
	if verified == 0 {
		r.flags |= flagUnverified
	} else if verified >= d.store.ticks(d.store.created) {
		r.flags |= flagRecent
	}
	d.store.mu.Lock()
	defer d.store.mu.Unlock()
	off, err := d.store.appendLocked(r)
	if err != nil {
		return 0, err
	}
	index := d.index(uint32(off/recordAlign), r.name, r.flags&flagReplaces != 0, slot, known)
	d.verified[index] = verified
	return index, nil
}

// index adds a record to the in-memory tables. d.mu and d.store.mu must be held.
func (d *Dir) index(off uint32, name string, replaces bool, slot uint32, known bool) uint32 {
	d.replaced = d.replaced || replaces
	was, wasID := Counts{}, uint64(0)
	if known {
		last := d.table[slot] - 1
		was, wasID = d.store.view(d.offsets[last], false).counts(), d.NodeID(last)
	}
	d.store.count(d, was, d.store.view(off, false).counts(), wasID)
	i := uint32(len(d.offsets))
	d.offsets = append(d.offsets, off)
	d.verified = append(d.verified, 0)
	d.store.records.Add(1)
	if known {
		d.table[slot] = i + 1
		return i
	}
	if uint64(d.names+1)*5 > uint64(len(d.table))*4 { // load factor 0.8
		d.rehash()
		slot, _ = d.slot(name)
	}
	d.table[slot] = i + 1
	d.names++
	return i
}

var seed = maphash.MakeSeed()

// slot returns the table slot that holds name, or else the free slot for it. d.mu must be held.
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

// rehash doubles the table. d.mu must be held.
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
