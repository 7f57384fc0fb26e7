package prefetch

import (
	"cmp"
	"slices"
)

// maxCoverageSpans bounds the memory of a coverage.
const maxCoverageSpans = 32

// A coverage is a set of byte ranges. When it is full, it forgets the position of the smallest
// range but still counts its bytes.
type coverage struct {
	spans []span // sorted and disjoint
	bytes int64
}

// add adds the bytes [off, end).
func (c *coverage) add(off, end int64) {
	i := 0
	for i < len(c.spans) && c.spans[i].end() < off {
		i++
	}
	j := i
	for ; j < len(c.spans) && c.spans[j].off <= end; j++ {
		off, end = min(off, c.spans[j].off), max(end, c.spans[j].end())
		c.bytes -= c.spans[j].n
	}
	c.bytes += end - off
	if i == j && len(c.spans) == maxCoverageSpans {
		k := slices.Index(c.spans, slices.MinFunc(c.spans, func(a, b span) int { return cmp.Compare(a.n, b.n) }))
		c.spans = slices.Delete(c.spans, k, k+1)
		if k < i {
			i, j = i-1, j-1
		}
	}
	c.spans = slices.Replace(c.spans, i, j, span{off: off, n: end - off})
}

// reach returns the length of the longest range at off that has n bytes outside the set.
func (c *coverage) reach(off, n int64) int64 {
	for _, s := range c.spans {
		if s.end() > off && s.off <= off+n {
			n += s.end() - max(s.off, off)
		}
	}
	return n
}
