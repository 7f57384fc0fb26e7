package cache

import "github.com/shardwell/shardwell/objstore/chunk"

// between returns the blocks [first, end), which are none if end <= first.
func between(first, end uint32) chunk.Span {
	return chunk.Span{First: first, Count: max(first, end) - first}
}

// splitChunk returns the part of s in its first chunk, and the remainder.
func splitChunk(g chunk.Geometry, s chunk.Span) (head, rest chunk.Span) {
	return splitEvery(g.BlocksPerChunk(), s)
}

// splitEvery splits s at the next multiple of a number of blocks.
func splitEvery(blocks uint32, s chunk.Span) (head, rest chunk.Span) {
	end := min(s.End(), (s.First/blocks+1)*blocks)
	return between(s.First, end), between(end, s.End())
}
