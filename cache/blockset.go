package cache

import (
	"iter"
	"math/bits"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const maxChunkBlocks = chunk.MaxChunkBytes / chunk.MinBlockBytes

// A blockSet is a set of blocks of one chunk. Its methods take and return block numbers within the
// object. Sets that are combined must belong to the same chunk.
type blockSet struct {
	base  uint32 // first block of the chunk
	words [maxChunkBlocks / 64]uint64
}

// newBlockSet returns the blocks of span, which must lie within one chunk.
func newBlockSet(g chunk.Geometry, span chunk.Span) blockSet {
	s := blockSet{base: g.ChunkOf(span.First) * g.BlocksPerChunk()}
	for b := span.First; b < span.End(); b++ {
		s.add(b)
	}
	return s
}

func (s *blockSet) add(b uint32)    { s.words[(b-s.base)/64] |= 1 << ((b - s.base) % 64) }
func (s *blockSet) remove(b uint32) { s.words[(b-s.base)/64] &^= 1 << ((b - s.base) % 64) }
func (s *blockSet) empty() bool     { return s.words == [len(s.words)]uint64{} }

func (s *blockSet) has(b uint32) bool {
	i := b - s.base
	return i < maxChunkBlocks && s.words[i/64]&(1<<(i%64)) != 0
}

func (s *blockSet) count() (n int) {
	for _, w := range s.words {
		n += bits.OnesCount64(w)
	}
	return n
}

func (s *blockSet) subtract(t *blockSet) {
	for i := range s.words {
		s.words[i] &^= t.words[i]
	}
}

func (s *blockSet) intersects(t *blockSet) bool {
	for i := range s.words {
		if s.words[i]&t.words[i] != 0 {
			return true
		}
	}
	return false
}

// all yields the blocks in order. The loop body may remove the current block.
func (s *blockSet) all() iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for i := range s.words {
			for w := s.words[i]; w != 0; w &= w - 1 {
				if !yield(s.base + uint32(i*64+bits.TrailingZeros64(w))) {
					return
				}
			}
		}
	}
}

// runs returns the maximal runs of consecutive blocks, in order.
func (s *blockSet) runs() (runs []chunk.Span) {
	for b := range s.all() {
		if n := len(runs); n > 0 && runs[n-1].End() == b {
			runs[n-1].Count++
		} else {
			runs = append(runs, chunk.Span{First: b, Count: 1})
		}
	}
	return runs
}

// between returns the blocks [first, end), which are none if end <= first.
func between(first, end uint32) chunk.Span {
	return chunk.Span{First: first, Count: max(first, end) - first}
}

// splitChunk returns the part of s in its first chunk, and the remainder.
func splitChunk(g chunk.Geometry, s chunk.Span) (head, rest chunk.Span) {
	end := min(s.End(), (g.ChunkOf(s.First)+1)*g.BlocksPerChunk())
	return between(s.First, end), between(end, s.End())
}
