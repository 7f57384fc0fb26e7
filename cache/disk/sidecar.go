package disk

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A sidecar, all numbers little-endian:
//
//	0    magic      8 bytes
//	8    layout     u32, LayoutVersion
//	12   identity   u32, length of the encoded object
//	16   chunkBytes u64
//	24   blockBytes u64
//	32   bits       u64, offset of the presence bits
//	40   sums       u64, offset of the checksums
//	48   end        u64, length of the sidecar
//	56   crc        u32, CRC32C of bytes 0–55 and the identity
//	60   zero       u32
//	64   stamp      see stamp
//	96   mark       u8, an evict.Mark; it affects only eviction, and has no checksum
//	128  identity   chunk.Object in its encoding
//	bits            one bit a block, lowest bit first, from a multiple of 512
//	sums            u32 a block, CRC32C of the block
//	data            only in an inline object: its one block, up to end
const (
	// LayoutVersion is the version of the on-disk format of sidecars and of the cache directory.
	LayoutVersion = 1

	sidecarMagic   = "shrdwell"
	fixedBytes     = 60
	stampOffset    = 64
	stampBytes     = 32
	markOffset     = 96
	identityOffset = 128
	bitsAlign      = 512 // a sector: header and bits never share one
	maxHeaderBytes = identityOffset + 8192
)

// layout holds the byte offsets of a sidecar's sections.
type layout struct {
	identity int   // length of the encoded object
	bits     int64 // offset
	sums     int64 // offset
	data     int64 // offset of inline data; 0 if the object has a data file
	end      int64
}

// newLayout returns the layout for a new object.
func newLayout(obj chunk.Object, g chunk.Geometry) layout {
	l := layoutOf(len(obj.AppendBinary(nil)), g.Blocks(obj.Size))
	if storesInline(obj, g) {
		return l.withData(obj.Size)
	}
	return l
}

// withData returns l extended by size bytes of inline data.
func (l layout) withData(size int64) layout {
	l.data = l.end
	l.end += size
	return l
}

func (l layout) inline() bool { return l.data > 0 }

// inodes returns the number of files of the object.
func (l layout) inodes() int64 {
	if l.inline() {
		return 1
	}
	return 2
}

// layoutOf returns the layout of a sidecar without inline data.
func layoutOf(identity int, blocks uint32) layout {
	l := layout{identity: identity}
	l.bits = (identityOffset + int64(identity) + bitsAlign - 1) / bitsAlign * bitsAlign
	l.sums = l.bits + bitmapBytes(blocks)
	l.end = l.sums + 4*int64(blocks)
	return l
}

// bitmapBytes is the length of the presence bits, in whole 64-bit words.
func bitmapBytes(blocks uint32) int64 { return (int64(blocks) + 63) / 64 * 8 }

// appendHeader appends everything before the presence bits.
func appendHeader(b []byte, obj chunk.Object, g chunk.Geometry, l layout, s stamp) []byte {
	start := len(b)
	identity := obj.AppendBinary(nil)
	b = append(b, sidecarMagic...)
	b = binary.LittleEndian.AppendUint32(b, LayoutVersion)
	b = binary.LittleEndian.AppendUint32(b, uint32(len(identity)))
	for _, n := range [...]int64{g.ChunkBytes, g.BlockBytes, l.bits, l.sums, l.end} {
		b = binary.LittleEndian.AppendUint64(b, uint64(n))
	}
	b = binary.LittleEndian.AppendUint32(b, headerSum(b[start:start+fixedBytes-4], identity))
	b = binary.LittleEndian.AppendUint32(b, 0)
	b = s.append(b)
	b = append(b, make([]byte, identityOffset-stampOffset-stampBytes)...)
	b = append(b, identity...)
	return append(b, make([]byte, int(l.bits)-(len(b)-start))...)
}

func headerSum(fixed, identity []byte) uint32 {
	sum := make([]byte, 0, len(fixed)+len(identity))
	return chunk.Checksum(append(append(sum, fixed...), identity...))
}

// Sidecar parse errors. Each maps to a [Loss].
var (
	errSidecar  = errors.New("sidecar is damaged")
	errVersion  = errors.New("sidecar layout version mismatch")
	errGeometry = errors.New("sidecar chunk or block size mismatch")
)

// parseHeader is the inverse of appendHeader. It ignores trailing bytes.
func parseHeader(b []byte, g chunk.Geometry) (chunk.Object, layout, stamp, error) {
	fail := func(err error) (chunk.Object, layout, stamp, error) {
		return chunk.Object{}, layout{}, stamp{}, err
	}
	if len(b) < identityOffset || string(b[:8]) != sidecarMagic {
		return fail(errSidecar)
	}
	if v := binary.LittleEndian.Uint32(b[8:]); v != LayoutVersion {
		return fail(fmt.Errorf("%w: %d, want %d", errVersion, v, LayoutVersion))
	}
	n := binary.LittleEndian.Uint32(b[12:])
	if uint64(n) > uint64(len(b)-identityOffset) {
		return fail(errSidecar)
	}
	identity := b[identityOffset : identityOffset+int(n)]
	if binary.LittleEndian.Uint32(b[fixedBytes-4:]) != headerSum(b[:fixedBytes-4], identity) {
		return fail(errSidecar)
	}
	if binary.LittleEndian.Uint64(b[16:]) != uint64(g.ChunkBytes) ||
		binary.LittleEndian.Uint64(b[24:]) != uint64(g.BlockBytes) {
		return fail(errGeometry)
	}
	obj, err := chunk.ParseObject(identity)
	if err != nil {
		return fail(fmt.Errorf("%w: %w", errSidecar, err))
	}
	l := layoutOf(int(n), g.Blocks(obj.Size))
	if storesInline(obj, g) {
		l = l.withData(obj.Size)
	}
	for i, want := range [...]int64{l.bits, l.sums, l.end} {
		if binary.LittleEndian.Uint64(b[32+8*i:]) != uint64(want) {
			return fail(errSidecar)
		}
	}
	return obj, l, parseStamp(b[stampOffset:]), nil
}

// parseMark returns the mark of a valid header.
func parseMark(head []byte) evict.Mark {
	if mark := evict.Mark(head[markOffset]); mark < evict.NumMarks {
		return mark
	}
	return evict.Unmarked
}

// A stamp records the run and data file in which every present block
// was written or verified.
//
//	0   run      12 bytes, random for each opening of the directory
//	12  failures u32, the run's checksum failures before the first of those blocks
//	16  inode    u64, of the data file
//	24  flags    u32, stampShared and stampComplete
//	28  crc      u32, CRC32C of the 28 bytes before
//
// A damaged stamp parses as the zero stamp, which matches no run.
type stamp struct {
	run      runID
	failures uint32
	inode    uint64
	complete bool
	shared   bool
}

// A runID identifies one opening of a directory.
type runID [12]byte

// The flags of a stamp.
const (
	stampShared   = 1 << iota // the data file was passed through or linked
	stampComplete             // all blocks were present
)

func (s stamp) append(b []byte) []byte {
	start := len(b)
	b = append(b, s.run[:]...)
	b = binary.LittleEndian.AppendUint32(b, s.failures)
	b = binary.LittleEndian.AppendUint64(b, s.inode)
	var flags uint32
	if s.shared {
		flags |= stampShared
	}
	if s.complete {
		flags |= stampComplete
	}
	b = binary.LittleEndian.AppendUint32(b, flags)
	return binary.LittleEndian.AppendUint32(b, chunk.Checksum(b[start:]))
}

func parseStamp(b []byte) stamp {
	if len(b) < stampBytes || chunk.Checksum(b[:stampBytes-4]) != binary.LittleEndian.Uint32(b[stampBytes-4:]) {
		return stamp{}
	}
	s := stamp{
		inode:    binary.LittleEndian.Uint64(b[16:]),
		complete: binary.LittleEndian.Uint32(b[24:])&stampComplete != 0,
		shared:   binary.LittleEndian.Uint32(b[24:])&stampShared != 0,
	}
	copy(s.run[:], b)
	s.failures = binary.LittleEndian.Uint32(b[len(s.run):])
	return s
}
