// Package chunk defines object versions, their division into chunks and blocks, and the interfaces
// through which blocks move between packages. It does no I/O.
//
// A chunk (8 MiB by default) is the unit of ownership and the largest request. A block (256 KiB by
// default) is the unit of storage, checksums and forwarding, and the smallest request. All nodes of
// a cluster use the same [Geometry]. Blocks are numbered from 0 within the object.
package chunk

import (
	"fmt"
	"hash/crc32"
)

// Defaults and limits of a [Geometry], in bytes.
const (
	DefaultChunkBytes = 8 << 20
	DefaultBlockBytes = 256 << 10

	MinBlockBytes = 64 << 10 // with a disk cache, because a page can be this large
	MaxBlockBytes = 1 << 20  // a block must fit in one FUSE reply
	MaxChunkBytes = 64 << 20

	// MinMemoryBlockBytes is the smallest block size without a disk cache. Such blocks make simulations cheap.
	MinMemoryBlockBytes = 4 << 10

	// MaxObjectBytes exceeds the largest S3 object (50 TB) and keeps block numbers within uint32.
	MaxObjectBytes = 1 << 46
)

// A Geometry gives the sizes of chunks and blocks. The zero value is invalid.
type Geometry struct {
	ChunkBytes int64 // must be a multiple of BlockBytes
	BlockBytes int64 // must be a power of two
}

// DefaultGeometry returns the default sizes.
func DefaultGeometry() Geometry {
	return Geometry{ChunkBytes: DefaultChunkBytes, BlockBytes: DefaultBlockBytes}
}

// Validate returns an error, suitable for users, if g is invalid.
func (g Geometry) Validate() error {
	maxChunk := min(MaxChunkBytes, MaxChunkBlocks*g.BlockBytes)
	switch {
	case g.BlockBytes < MinMemoryBlockBytes || g.BlockBytes > MaxBlockBytes:
		return fmt.Errorf("block size %d: must be between %d and %d bytes", g.BlockBytes, MinMemoryBlockBytes,
			MaxBlockBytes)
	case g.BlockBytes&(g.BlockBytes-1) != 0:
		return fmt.Errorf("block size %d: must be a power of two", g.BlockBytes)
	case g.ChunkBytes < g.BlockBytes || g.ChunkBytes > maxChunk:
		return fmt.Errorf("chunk size %d: must be between the block size (%d) and %d bytes", g.ChunkBytes, g.BlockBytes,
			maxChunk)
	case g.ChunkBytes%g.BlockBytes != 0:
		return fmt.Errorf("chunk size %d: must be a multiple of the block size (%d)", g.ChunkBytes, g.BlockBytes)
	}
	return nil
}

// Scale converts a byte count that was tuned for the default geometry. If g has smaller chunks, the count shrinks in
// proportion, so that a scaled-down cluster behaves like a real one. Otherwise the count is unchanged.
func (g Geometry) Scale(bytes int64) int64 {
	return bytes * min(g.ChunkBytes, DefaultChunkBytes) / DefaultChunkBytes
}

// BlocksPerChunk returns the number of blocks in a full chunk.
func (g Geometry) BlocksPerChunk() uint32 { return uint32(g.ChunkBytes / g.BlockBytes) }

// Blocks returns the number of blocks in an object of size bytes.
func (g Geometry) Blocks(size int64) uint32 {
	return uint32((size + g.BlockBytes - 1) / g.BlockBytes)
}

// Chunks returns the number of chunks in an object of size bytes.
func (g Geometry) Chunks(size int64) uint32 {
	return uint32((size + g.ChunkBytes - 1) / g.ChunkBytes)
}

// BlockLen returns the length of a block in an object of size bytes. The last block may be short,
// and blocks after it have length 0.
func (g Geometry) BlockLen(size int64, block uint32) int {
	off := int64(block) * g.BlockBytes
	return int(max(0, min(g.BlockBytes, size-off)))
}

// ChunkOf returns the index of the chunk that contains block.
func (g Geometry) ChunkOf(block uint32) uint32 { return block / g.BlocksPerChunk() }

// ChunkSpan returns the blocks of a chunk in an object of size bytes.
func (g Geometry) ChunkSpan(size int64, index uint32) Span {
	first := uint64(index) * uint64(g.BlocksPerChunk())
	total := uint64(g.Blocks(size))
	if first >= total {
		return Span{}
	}
	return Span{First: uint32(first), Count: uint32(min(uint64(g.BlocksPerChunk()), total-first))}
}

// SpanOf returns the blocks that contain the bytes [off, off+n) of an object of size bytes. It
// ignores bytes past the end.
func (g Geometry) SpanOf(size, off, n int64) Span {
	end := min(size, off+n)
	if off < 0 || end <= off {
		return Span{}
	}
	first := uint32(off / g.BlockBytes)
	last := uint32((end - 1) / g.BlockBytes)
	return Span{First: first, Count: last - first + 1}
}

// Bytes returns the byte range of s in an object of size bytes.
func (g Geometry) Bytes(size int64, s Span) (off, n int64) {
	off = int64(s.First) * g.BlockBytes
	return off, max(0, min(size-off, int64(s.Count)*g.BlockBytes))
}

// A Span is a run of consecutive blocks of one object.
type Span struct {
	First uint32
	Count uint32
}

// End returns the number of the first block after s.
func (s Span) End() uint32 { return s.First + s.Count }

// Contains reports whether block is in s.
func (s Span) Contains(block uint32) bool { return block >= s.First && block-s.First < s.Count }

func (s Span) String() string { return fmt.Sprintf("blocks %d+%d", s.First, s.Count) }

// castagnoli is the CRC-32C table (RFC 3720, appendix B.4).
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC-32C of data.
func Checksum(data []byte) uint32 { return crc32.Checksum(data, castagnoli) }
