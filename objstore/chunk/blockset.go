package chunk

import (
	"iter"
	"math/bits"
)

// MaxChunkBlocks is the number of blocks in the largest chunk.
const MaxChunkBlocks = MaxChunkBytes / MinBlockBytes

// A BlockSet is a set of blocks of one chunk. Its methods take and return block numbers within the
// object. Sets that are combined must belong to the same chunk. It is not safe for concurrent use.
type BlockSet struct {
	base  uint32 // first block of the chunk
	words [MaxChunkBlocks / 64]uint64
}

// NewBlockSet returns the blocks of span, which must lie within one chunk.
func NewBlockSet(g Geometry, span Span) BlockSet {
	s := BlockSet{base: g.ChunkOf(span.First) * g.BlocksPerChunk()}
	for b := span.First; b < span.End(); b++ {
		s.Add(b)
	}
	return s
}

// Base returns the first block of the chunk.
func (s *BlockSet) Base() uint32 { return s.base }

// Cleared returns an empty set for the same chunk.
func (s *BlockSet) Cleared() BlockSet { return BlockSet{base: s.base} }

// Add inserts b, which must belong to the chunk.
func (s *BlockSet) Add(b uint32) { s.words[(b-s.base)/64] |= 1 << ((b - s.base) % 64) }

// Remove deletes b and reports whether it was in the set. Any block number is valid.
func (s *BlockSet) Remove(b uint32) bool {
	if !s.Has(b) {
		return false
	}
	s.words[(b-s.base)/64] &^= 1 << ((b - s.base) % 64)
	return true
}

// Has reports whether b is in the set. Any block number is valid.
func (s *BlockSet) Has(b uint32) bool {
	i := b - s.base
	return i < MaxChunkBlocks && s.words[i/64]&(1<<(i%64)) != 0
}

// Empty reports whether the set has no blocks.
func (s *BlockSet) Empty() bool { return s.words == [len(s.words)]uint64{} }

// Count returns the number of blocks.
func (s *BlockSet) Count() (n int) {
	for _, w := range s.words {
		n += bits.OnesCount64(w)
	}
	return n
}

// Subtract removes the blocks of t.
func (s *BlockSet) Subtract(t *BlockSet) {
	for i := range s.words {
		s.words[i] &^= t.words[i]
	}
}

// Intersects reports whether s and t have a block in common.
func (s *BlockSet) Intersects(t *BlockSet) bool {
	for i := range s.words {
		if s.words[i]&t.words[i] != 0 {
			return true
		}
	}
	return false
}

// All yields the blocks in order. The loop body may remove the current block.
func (s *BlockSet) All() iter.Seq[uint32] {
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

// Runs returns the maximal runs of consecutive blocks, in order.
func (s *BlockSet) Runs() (runs []Span) {
	for b := range s.All() {
		if n := len(runs); n > 0 && runs[n-1].End() == b {
			runs[n-1].Count++
		} else {
			runs = append(runs, Span{First: b, Count: 1})
		}
	}
	return runs
}
