package prefetch

import (
	"cmp"
	"slices"
	"sort"
)

const (
	// overshootBytes is the most that kernel readahead adds to an extent that is not being read.
	overshootBytes = 3 << 19
	// speculationShare limits requests for extents not yet reached to 1/4 of the bytes in use. This
	// bounds the waste when a reader stops, as a pipeline stage does after its last layer.
	speculationShare = 4
	// lazyProbes is the number of tensors opened but not read that indicates a lazy load. It exceeds
	// the four threads with which transformers opens tensors.
	lazyProbes = 6
	// faultBytes is how much the kernel reads on each side of a page fault in torch's mappings.
	faultBytes = selectiveReadahead
	// headsShare limits the first pages of all tensors to 1/12 of the file; see requestHeads.
	headsShare = 12
	// maxLookahead limits the extents examined for each one that the reader reaches.
	maxLookahead = 1024
	// nearExtents is how far apart two extents may be and still count as read in order.
	nearExtents = 8
	// patternSlots is the resolution of a pattern.
	patternSlots = 256
)

// A pattern records which fractions of the extents of one class have been read.
type pattern struct {
	slots [patternSlots]bool
	count int64
	bytes int64 // size of the extents
}

// A part is an extent and its read history.
type part struct {
	span
	pattern   *pattern
	rank      [2]int // position in each of predictor.orders
	read      int64  // bytes
	requested int64  // bytes

	probed  bool // the first byte was read
	deep    bool // bytes away from both ends were read
	entered bool // more was read than kernel readahead explains
	wanted  bool // entered, or probed during a lazy load
}

// A predictor prefetches within a file whose layout is known.
//
// Readers treat the extents of a class alike: a tensor-parallel rank takes the same slice from
// every layer, and a query takes the same columns from every row group. The predictor replays each
// class's pattern on the extent that the reader enters and on those that follow it. It requests
// whole tensors if the reader opens many tensors without reading them, as from_pretrained does.
type predictor struct {
	predictions                []span // of the current read
	columnar                   bool   // extents are read in full or not at all
	allowLazy                  bool
	headsTried, headsRequested bool

	orders [2][]*part // by offset and by name
	scores [2]int     // how often the reader followed each order
	last   *part      // most recently wanted large extent

	probed, deep int     // number of large extents with that flag
	probes       []*part // probed since the load last looked lazy

	size, selected int64 // bytes of all extents, and of the columns that have been read
	columns        int   // number of those columns

	total, wanted, speculative int64 // bytes read, requested for wanted extents, and for others
}

func newPredictor(extents []extent, columnar, allowLazy bool) *predictor {
	p := &predictor{columnar: columnar, allowLazy: allowLazy && !columnar}
	patterns := make(map[string]*pattern)
	for i, e := range extents {
		if patterns[e.class] == nil {
			patterns[e.class] = new(pattern)
		}
		patterns[e.class].bytes += e.n
		p.size += e.n
		p.orders[0] = append(p.orders[0], &part{span: e.span, pattern: patterns[e.class], rank: [2]int{i}})
	}
	p.orders[1] = slices.Clone(p.orders[0])
	slices.SortStableFunc(p.orders[1], func(a, b *part) int {
		return cmp.Compare(extents[a.rank[0]].name, extents[b.rank[0]].name)
	})
	for i, e := range p.orders[1] {
		e.rank[1] = i
	}
	return p
}

func (e *part) large() bool { return e.n > overshootBytes }

// from returns the extents that end after off.
func (p *predictor) from(off int64) []*part {
	parts := p.orders[0]
	return parts[sort.Search(len(parts), func(i int) bool { return parts[i].end() > off }):]
}

// read records a read and returns the ranges to fetch, at most limit bytes of them speculative.
func (p *predictor) read(s span, limit int64) []span {
	p.predictions = nil
	p.total += s.n
	for _, e := range p.from(s.off) {
		if e.off >= s.end() {
			break
		}
		p.record(e, s)
		if !e.entered && (e.read >= min(overshootBytes, e.n) || (e.requested > 0 && e.read >= e.requested/2)) {
			e.entered = true
			p.want(e, limit)
		}
	}
	if p.allowLazy && !p.headsTried && p.probed >= lazyProbes/2 && p.deep == 0 {
		p.headsTried = true
		p.headsRequested = p.requestHeads()
	}
	if p.lazy() {
		for _, e := range p.probes {
			p.want(e, limit)
			p.request(e) // it may have been wanted in part before the load looked lazy
		}
		p.probes = p.probes[:0]
		// The first tensor starts in pages that were cached with the header, so its probe is invisible.
		if first := p.from(p.orders[0][0].off + faultBytes); len(first) > 0 && first[0].n <= p.wanted/speculationShare {
			p.want(first[0], limit)
		}
	}
	return p.predictions
}

func (p *predictor) submit(spans ...span) { p.predictions = append(p.predictions, spans...) }

// requestHeads requests the start of every tensor, if that is cheap, and reports whether it did. A
// lazy reader can then open its tensors without a round trip each, which reveals at once which of
// them it wants.
func (p *predictor) requestHeads() bool {
	parts := p.orders[0]
	size := parts[len(parts)-1].end()
	var heads []span
	var total, end int64
	for _, e := range parts {
		off := max(end, e.off-faultBytes)
		end = min(size, e.off+faultBytes)
		heads = append(heads, span{off: off, n: end - off})
		total = total + end - off
	}
	if total > size/headsShare {
		return false
	}
	p.submit(heads...)
	return true
}

// record adds the part of s that overlaps e to e's history.
func (p *predictor) record(e *part, s span) {
	lo := max(s.off, e.off) - e.off
	hi := min(s.end(), e.end()) - e.off
	e.read += hi - lo
	if lo == 0 && !e.probed {
		e.probed = true
		p.probes = append(p.probes, e)
		if e.large() {
			p.probed++
		}
	}
	if e.large() && lo > 0 && hi < e.n && !e.deep {
		e.deep, p.deep = true, p.deep+1
	}
	if p.columnar {
		if e.read < min(overshootBytes, e.n) {
			return // possibly the end of a read of the adjacent column
		}
		lo, hi = 0, e.n
		if e.pattern.count == 0 {
			p.selected += e.pattern.bytes
			p.columns++
		}
	}
	slot := func(off int64) int64 { return (off*patternSlots + e.n/2) / e.n }
	for i := slot(lo); i < slot(hi); i++ {
		if !e.pattern.slots[i] {
			e.pattern.slots[i] = true
			e.pattern.count++
		}
	}
}

// readsMostColumns reports whether the columns that have been read make up four fifths of a table. Downloading
// the others then adds at most a quarter.
func (p *predictor) readsMostColumns() bool { return p.selected >= p.size-p.size/5 }

// lazy reports whether the reader maps tensors now and will read them later. The safetensors
// library touches the first page of each tensor that it returns.
func (p *predictor) lazy() bool {
	return p.allowLazy && p.probed >= lazyProbes && p.deep*4 < p.probed
}

// want requests e and, within the speculation budget, the extents that follow it.
func (p *predictor) want(e *part, limit int64) {
	if e.wanted {
		return
	}
	e.wanted = true
	p.speculative -= e.requested
	p.request(e)
	p.wanted += e.requested
	if e.large() {
		for i := range p.scores {
			if p.last != nil && e.rank[i] > p.last.rank[i] && e.rank[i] <= p.last.rank[i]+nearExtents {
				p.scores[i]++
			}
		}
		p.last = e
	}
	if p.headsRequested && p.lazy() {
		return // the reader is about to name its tensors
	}
	order := 0
	if p.scores[1] > p.scores[0] {
		order = 1
	}
	budget := min(limit, max(p.wanted, p.total)/speculationShare)
	following := p.orders[order][e.rank[order]+1:]
	for _, next := range following[:min(len(following), maxLookahead)] {
		if next.wanted || next.requested > 0 {
			continue
		}
		if p.speculative+p.predicted(next) > budget {
			break
		}
		p.request(next)
		p.speculative += next.requested
	}
}

// predicted returns the number of bytes of e that the reader is expected to read.
func (p *predictor) predicted(e *part) int64 {
	if p.lazy() {
		return e.n
	}
	return e.n * e.pattern.count / patternSlots
}

// request submits the predicted ranges of e.
func (p *predictor) request(e *part) {
	n := p.predicted(e)
	if n <= e.requested {
		return
	}
	e.requested = n
	if n == e.n {
		p.submit(e.span)
		return
	}
	for i := int64(0); i < patternSlots; i++ {
		first := i
		for i < patternSlots && e.pattern.slots[i] {
			i++
		}
		if i > first {
			lo, hi := e.n*first/patternSlots, e.n*i/patternSlots
			p.submit(span{off: e.off + lo, n: hi - lo})
		}
	}
}

// clip limits a stream's readahead, which covers reads that no pattern predicted. It stays within
// the current extent and within half of those reads.
func (p *predictor) clip(s span) span {
	parts := p.from(s.off)
	if len(parts) == 0 {
		return s
	}
	e := parts[0]
	s.n = min(s.n, e.end()-s.off, (e.read-max(e.requested, overshootBytes))/2)
	return s
}
