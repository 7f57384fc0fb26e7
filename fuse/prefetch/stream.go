package prefetch

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/fuse/prefetch/pace"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// The pace of a reader decides how far ahead to fetch. The reader may stop at any time, and these limits
// bound what is then fetched in vain.
const (
	// maxGrowth limits the lookahead to this multiple of what a stream has consumed.
	maxGrowth = 32
	// Runs within an object get at most firstSpareBytes and 3/2 of the bytes read, over all descriptors.
	firstSpareBytes = 64 << 20
	// The lookahead of a stream that skips more than 1/gapShare of what it reads stays at the owners.
	gapShare = 8
	// A reader that takes the first columns of a table one after another may want all of them. It gets
	// up to 1/columnShare of the size of the columns that it has begun.
	columnShare = 6
	// headerLimit exceeds the header that all ranks of a job read before they turn to their own parts.
	headerLimit = 4 << 20
)

// ExpectRead returns a range that the first read is likely to need, for a caller that fetches it early. If a
// stream is likely, it submits the stream's first request, so that the range needs no request of its own.
func (r *Reader) ExpectRead() (off, n int64) {
	follows := r.FollowsWholeFile()
	r.mu.Lock()
	defer r.mu.Unlock()
	size := r.detector.size
	if size <= streamBytes {
		return 0, size
	}
	if r.kind == kindParquet && r.mode != Whole {
		return size - 1, 1 // the footer
	}
	c := r.conditions()
	r.meter.Consume(time.Now(), 0, c) // the caller's wait counts as the reader's
	streamed := r.mode == Whole || follows && !r.kind.hasLayout()
	if streamed && r.speculates() {
		r.group.ExpectStream(r.name, size, r.file)
		r.submit(span{n: min(size, c.RequestBytes, r.group.share())})
	}
	return 0, 1
}

// extend moves the lookahead of a stream forward, after a read at off. The part that the reader is likely to
// use comes to this node, and the rest only as far as its owners.
func (r *Reader) extend(s *stream, off int64) {
	g := r.group
	size := r.detector.size
	now := time.Now()
	c := r.conditions()
	read := r.detector.total - r.paid
	r.paid = r.detector.total
	r.meter.Consume(now, read, c)
	consumed := r.consumed(s)
	if s.reads == 1 && consumed < streamBytes && (r.kind != kindShard || consumed < blockBytes) {
		return // one small read is not a stream
	}
	distance := r.distance(s, c)
	s.due = s.next + min(distance, consumed)/16

	g.mu.Lock()
	r.series(now).meter = r.meter
	o := r.object(now)
	o.streamed = o.streamed || s.run > streamBytes
	o.unread -= read * 3 / 2
	likely := min(r.likely(s, c), g.share())
	allowed := min(max(likely, r.speculation(s, o)), g.share())
	if c.Owned {
		likely = allowed
	}
	near := min(size, s.reach(min(distance, pace.Limit(c)), likely, c))
	far := near
	if likely < min(allowed, distance+c.RequestBytes) {
		far = min(size, s.reach(distance, allowed, c))
	}
	added := span{off: max(s.ahead, s.next)}
	added.n = far - added.off
	if added.n > 0 && far > near {
		g.hint(r.hintContext(), &r.hints, r.speculator, added, chunk.Readahead)
	}
	if added.n > 0 && !s.fromStart() {
		o.unread += added.n
	}
	s.ahead = max(s.ahead, far)
	g.mu.Unlock()

	r.submitStream(s, span{off: off, n: near - off}, distance, c)
	if beyond := s.next + min(distance, pace.Limit(c), likely) - size; beyond > 0 {
		r.reportOverrun(c.RequestEnd(beyond))
	}
}

// submitStream requests a range that starts with the latest read of s, so that one request serves both. A
// layout may show that less of it is needed.
func (r *Reader) submitStream(s *stream, withRead span, distance int64, c chunk.Conditions) {
	local := span{off: s.next, n: withRead.end() - s.next}
	switch {
	case r.predictor != nil && r.predictor.columns > 1 && r.selectsColumns() && s.fromStart() && r.speculates():
		r.submit(span{off: s.next, n: min(distance, r.detector.size-s.next, r.predictor.selected/columnShare)})
	case local.n <= 0:
	case c.Owned && r.speculates() && !r.selectsColumns():
		r.submit(withRead)
	case r.predictor != nil:
		r.submit(r.predictor.clip(local))
	case !r.loading:
		r.submit(withRead)
	}
}

// consumed returns the bytes of s and of the preceding files that it continues.
func (r *Reader) consumed(s *stream) int64 {
	mayBeHeader := r.kind.hasLayout() && s.run < streamBytes
	if !s.fromStart() || mayBeHeader {
		return s.run
	}
	return s.run + r.carried
}

// isBroadcast reports whether many nodes are reading the whole file.
func (r *Reader) isBroadcast(s *stream, c chunk.Conditions) bool {
	pastHeader := s.run > headerLimit || r.kind.isStreamed() && s.run >= streamBytes
	return c.RelayedBytes > 0 && s.fromStart() && pastHeader
}

// selectsColumns reports whether the reader may be taking only some columns of a table. Its runs then end
// with those columns.
func (r *Reader) selectsColumns() bool {
	readsAll := r.carried > 0 || r.predictor != nil && r.predictor.readsMostColumns()
	return r.kind == kindParquet && r.detector.seeked && !readsAll
}

// distance returns how far ahead of s data should be requested.
func (r *Reader) distance(s *stream, c chunk.Conditions) int64 {
	var burst int64
	if r.kind == kindShard || r.carried > 0 && !r.kind.isWeights() {
		burst = pace.LoaderBurst
	}
	distance := r.meter.Distance(c, burst)
	if r.isBroadcast(s, c) { // each chunk in flight uses another relay's uplink
		distance = max(distance, c.RelayRequests*c.RequestBytes)
	}
	return distance
}

// likely returns how many bytes after s the reader is likely to use. For a reader that may want only a part of
// the file, that is a quarter of what it has consumed.
func (r *Reader) likely(s *stream, c chunk.Conditions) int64 {
	consumed := r.consumed(s)
	switch {
	case s.gaps > s.run/gapShare:
		return 0
	case !r.speculates():
	case r.isBroadcast(s, c):
		return r.detector.size
	case consumed > s.run, r.kind == kindShard && s.fromStart():
		return maxGrowth * consumed
	}
	return consumed / speculationShare
}

// speculation returns how many bytes after s the owners may fetch. Group.mu must be held.
func (r *Reader) speculation(s *stream, o *objectHistory) int64 {
	cached := !r.waited && r.speculator != nil
	switch {
	case cached || !r.speculates() || r.selectsColumns():
		return 0
	case s.fromStart():
		return maxGrowth * s.run
	case s.run >= streamBytes:
		return min(maxGrowth*s.run, max(0, s.ahead-s.next)+max(0, firstSpareBytes-o.unread))
	}
	return 0
}

// reach returns the offset up to which to fetch for a distance, at most limit bytes after s. It is the end of
// a request, unless the limit is too small for that.
func (s *stream) reach(distance, limit int64, c chunk.Conditions) int64 {
	last := s.next + limit
	if limit >= 2*c.RequestBytes {
		last -= last % c.RequestBytes
	}
	return min(c.RequestEnd(s.next+distance), last)
}

// ReadsUnseen reports that the kernel serves the file without calls to Read.
func (r *Reader) ReadsUnseen() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.continueUnpaced()
}

// continueUnpaced reaches into the next file of a reader whose pace is unknown. The start of a shard suffices
// until its own stream takes over. Another file may be read in any order.
func (r *Reader) continueUnpaced() {
	if r.kind == kindShard && !r.detector.seeked {
		r.reportOverrun(pace.MinBytes)
	} else {
		r.reportOverrun(r.detector.size)
	}
}

func (r *Reader) reportOverrun(bytes int64) {
	if bytes > r.overrun && r.group.OnOverrun != nil {
		r.overrun = bytes
		r.group.OnOverrun(r.name, bytes)
	}
}

func (r *Reader) hintContext() context.Context {
	if r.ctx == nil {
		r.ctx, r.stopHints = context.WithCancel(r.group.context())
	}
	return r.ctx
}
