package dirlog

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"unsafe"

	"github.com/shardwell/shardwell/fuse/tree"
)

// Layout of names.log. Integers are little-endian.
const (
	segmentBytes = 1 << 20  // unit of mapping; records do not span segments
	extentBytes  = 64 << 10 // unit of allocation
	recordAlign  = 8
	headerBytes  = 32
	maxLogBytes  = 1 << 35 // offsets are 32-bit multiples of recordAlign

	offLength = 0  // u32, padded record length; written last; 0 ends the segment
	offSerial = 4  // u32, directory
	offChange = 4  // u32, replaces offSerial in the identity record; see Store.NoteChange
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
	kindSerial     = 4 // starts a directory; size is its node ID, name its key prefix, time its Dir.Evicted
	kindSkip       = 5 // size is the index of the directory's next entry
	kindIdentity   = 6 // first record; names the mount; size locates the log, see segment.position
	kindListed     = 7 // time of the last complete listing, or 0; updated in place
	kindInvalidate = 8 // invalidates earlier records that match the name as a prefix
	kindCopy       = 9 // starts a compacted copy of the log; size is the last serial assigned
)

// Record flags.
const (
	flagReplaces   = 1 << iota // supersedes an earlier record of the same name
	flagHexETag                // a 32-digit hexadecimal ETag stored as 16 bytes
	flagUnverified             // requested before an invalidation
	flagDropped                // reclaimed by a Sweep; set in place
	flagCopied                 // written by Compact
	flagRecent                 // verified after the log was created
	flagRegular                // see View.Regular; set in place
)

// layoutVersion is the prefix of the identity record.
const layoutVersion = "shardwell names 3\n"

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

func (r record) isEntry() bool {
	return r.kind == uint8(tree.File) || r.kind == uint8(tree.Dir) || r.kind == kindDeleted
}

// decode returns the record that b starts with. Its ETag is as stored.
func decode(b []byte) record {
	nameEnd := headerBytes + int(binary.LittleEndian.Uint16(b[offName:]))
	etagEnd := nameEnd + int(binary.LittleEndian.Uint16(b[offETag:]))
	return record{
		serial: binary.LittleEndian.Uint32(b[offSerial:]),
		kind:   b[offKind],
		flags:  b[offFlags],
		size:   binary.LittleEndian.Uint64(b[offSize:]),
		time:   int64(binary.LittleEndian.Uint64(b[offTime:])),
		name:   string(b[headerBytes:nameEnd]),
		etag:   string(b[nameEnd:etagEnd]),
	}
}

// length returns the size of r in the log.
func (r record) length() int64 {
	return roundUp(int64(headerBytes+len(r.name)+len(r.etag)), recordAlign)
}

func roundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

// append charges the memory that indexing r will take, writes r and returns its offset. s.writeMu
// must be held.
func (s *Store) append(r record) (int64, error) {
	var packed [16]byte
	if packHex(&packed, r.etag) {
		r.etag = string(packed[:])
		r.flags |= flagHexETag
	}
	if len(r.name) > 1<<16-1 || len(r.etag) > 1<<16-1 {
		return 0, fmt.Errorf("directory log: name of %d bytes is too long", len(r.name))
	}
	if s.end+segmentBytes >= maxLogBytes || !s.memory.Charge(r.heapBytes()) {
		return 0, ErrNoMemory
	}
	off, err := s.write(r)
	if err != nil {
		s.memory.Release(r.heapBytes())
	}
	return off, err
}

// write stores the length of r last, so a crash leaves only whole records. s.writeMu must be held.
func (s *Store) write(r record) (int64, error) {
	n := r.length()
	if err := s.makeRoom(n); err != nil {
		return 0, err
	}
	off := s.end
	b := s.at(off)[:n]
	binary.LittleEndian.PutUint32(b[offSerial:], r.serial)
	binary.LittleEndian.PutUint64(b[offSize:], r.size)
	binary.LittleEndian.PutUint64(b[offTime:], uint64(r.time))
	b[offKind] = r.kind
	b[offFlags] = r.flags
	binary.LittleEndian.PutUint16(b[offName:], uint16(len(r.name)))
	binary.LittleEndian.PutUint16(b[offETag:], uint16(len(r.etag)))
	copy(b[headerBytes:], r.name)
	copy(b[headerBytes+len(r.name):], r.etag)
	atomic.StoreUint32((*uint32)(unsafe.Pointer(&b[offLength])), uint32(n))
	s.end += n
	return off, nil
}

// lengthAt returns the size of the record at off.
func (s *Store) lengthAt(off int64) int64 { return int64(binary.LittleEndian.Uint32(s.at(off))) }

// word returns an 8-byte field of the record that b starts with, for atomic access.
func word(b []byte, field int) *int64 { return (*int64)(unsafe.Pointer(&b[field])) }
