package prefetch

import (
	"github.com/shardwell/shardwell/fuse/prefetch/pace"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// maxGrowth limits the lookahead to this multiple of what a stream has consumed.
	maxGrowth = 32
	// If a stream skips more than 1/gapShare of what it reads, only the owners fetch ahead for it, and not this node.
	gapShare = 8
	// sliceBytes is the length from which a stream after a seek counts as a slice of the file rather than a record. If
	// the data stays cached, the limit on unread lookahead is higher for slices, by about one second of link bandwidth.
	sliceBytes = 2 << 20
	// If the owners load ahead, 1/localShare of the distance comes to this node, but at least minLocalBytes. That is
	// about the ratio of the horizons of peers and of the origin.
	localShare    = 3
	minLocalBytes = 64 << 20
	// headerLimit exceeds the header that all ranks of a job read before they turn to their own parts.
	headerLimit = 4 << 20
)

// A policy decides what to fetch for one kind of reader. It does no I/O and changes no state.
type policy interface {
	// lookahead returns what to fetch after a read has advanced a stream.
	lookahead(position) lookahead
	// waitUse tells whether the reader's waits count toward downloads of more than it has asked for.
	waitUse(*reading) waitUse
}

// policy returns the policy for the file's format. It can change once, at the first seek.
func (r *reading) policy() policy {
	switch {
	case r.kind.isWeights():
		return modelPolicy{}
	case r.kind == kindParquet && r.isSelective():
		return tablePolicy{}
	case r.seeked:
		return randomPolicy{}
	}
	return streamPolicy{}
}

// A waitUse says whether a reader's wait counts toward starting a [download].
type waitUse uint8

const (
	countNow waitUse = iota
	countLater
	countNever
)

// A reading is what the policies know about one open file.
type reading struct {
	detector
	kind      kind
	mode      Mode
	meter     pace.Meter
	layout    layout
	carried   int64 // see seriesHistory; as of the first read
	broadcast bool  // the file holds weights, and position.isBroadcast was true of the latest lookahead
	waited    bool  // for the origin, so the cluster does not have the whole file
}

// speculates reports whether the mode allows fetching what the reader may never use.
func (r *reading) speculates() bool { return r.mode == Auto || r.mode == Whole }

// isSelective reports whether the reader may want only parts of the file.
func (r *reading) isSelective() bool { return r.mode == Partial || (r.mode == Auto && r.seeked) }

// A position describes a stream after one of its reads.
type position struct {
	*reading
	stream stream
	off    int64 // of the read
	path   chunk.Conditions
	limit  int64 // bytes of lookahead that the stream may have
	sole   bool  // the mount has no other stream
	fits   bool  // the cluster could cache the file, and what is known of its dataset
	spare  int64 // see typeHistory.spareBytes

	smallArchives bool // see withSmallArchives
}

// A lookahead is a policy's decision.
type lookahead struct {
	local    span  // to fetch to this node; it may include the latest read, so that one request serves both
	atOwners span  // to fetch only as far as its owners
	relayed  span  // to fetch only if this node relays it
	end      int64 // offset that the two reach together
	overrun  int64 // bytes to fetch of the following files
	validFor int64 // bytes that the stream may advance before the next decision
}

// A guess bounds the lookahead of a stream, whose reader may stop at any time. All fields are in bytes.
type guess struct {
	likely   int64 // will probably be read, and so comes to this node
	possible int64 // may be fetched by the owners
	burst    int64 // see pace.Meter.Distance
}

// consumed returns the bytes of the stream and of the preceding files that it continues.
func (p position) consumed() int64 {
	mayBeHeader := p.kind.hasLayout() && p.stream.run < streamBytes
	if !p.stream.fromStart() || mayBeHeader {
		return p.stream.run
	}
	return p.stream.run + p.carried
}

// guessFromStart returns the guess for a stream that began at the start of its file.
func (p position) guessFromStart() guess {
	consumed := p.consumed()
	switch {
	case p.stream.reads == 1 && consumed < streamBytes:
		return guess{} // one small read is not a stream
	case consumed > p.stream.run:
		return guess{likely: maxGrowth * consumed, possible: maxGrowth * p.stream.run}
	}
	return guess{likely: consumed / speculationShare, possible: maxGrowth * consumed}
}

// guessAfterSeek returns the guess for a stream that may be a record or a slice.
func (p position) guessAfterSeek() guess {
	s := p.stream
	g := guess{likely: s.run / speculationShare}
	spare := p.spare
	if s.run >= sliceBytes && p.fits {
		spare += pace.Limit(p.path)
	}
	// A block of weights is rarely needed without the next, and each wait for the origin delays all ranks.
	if s.run >= streamBytes || p.kind == kindWeights {
		g.possible = min(maxGrowth*s.run, max(0, s.ahead-s.next)+max(0, spare))
	}
	return g
}

// guessByStart returns the guess that fits the place where the stream began.
func (p position) guessByStart() guess {
	if p.stream.fromStart() {
		return p.guessFromStart()
	}
	return p.guessAfterSeek()
}

// isBroadcast reports whether many nodes are reading the whole file.
func (p position) isBroadcast() bool {
	s := p.stream
	othersPastHeader := p.path.RelayedBytes > 2*headerLimit
	pastHeader := p.consumed() > headerLimit || (s.run >= streamBytes && (p.kind.isStreamed() || othersPastHeader))
	return p.path.RelayedBytes > 0 && p.path.RelayRequests > 0 && s.fromStart() && pastHeader
}

// ownersHideLatency reports whether the stream is a slice of a cold file that its owners can load ahead. This node
// then needs buffers only for the short trip between peers.
func (p position) ownersHideLatency() bool {
	viaOwners := !p.path.Owned && !p.path.Unshared
	worthLoading := p.fits && p.waited && p.speculates()
	isSlice := !p.stream.fromStart() && p.kind != kindShard
	return worthLoading && viaOwners && isSlice
}

// distantLookahead returns the distance that a distant bucket calls for. A slice gets none, because it would waste as
// much at its end. Nor does a shard, whose loader reads others meanwhile and needs each of them on time.
func (p position) distantLookahead() int64 {
	if !p.stream.fromStart() || p.kind == kindShard {
		return 0
	}
	distance := p.meter.DistantLookahead(p.path, p.sole)
	if p.kind.isWeights() {
		return distance
	}
	return min(distance, p.consumed()/speculationShare) // programs often want only the start of other files
}

// paced returns the lookahead that the reader's speed calls for, within the bounds of g.
func (p position) paced(g guess) lookahead {
	s, c := p.stream, p.path
	distant := p.distantLookahead()
	distance := max(distant, p.rampUpShard(p.meter.Distance(c, g.burst)))
	if p.isBroadcast() {
		// All nodes of a broadcast must request the same chunks. A node that ran ahead would spend the bandwidth of the
		// origin and the relays on chunks that the others cannot accept yet. A reader that is slower than the network
		// gets a shorter lookahead, because more data would only occupy memory.
		requests := min(max(distance/c.RequestBytes+1, c.RelayTurns), c.RelayRequests)
		distance = (requests - 1) * c.RequestBytes // reach rounds up
		g.likely = max(p.size, distance)
	}
	g = p.bound(g)
	if g.possible == 0 {
		return lookahead{}
	}
	localDistance := min(distance, max(distant, pace.Limit(c)))
	viaOwners := p.ownersHideLatency() && distance > minLocalBytes
	if viaOwners {
		localDistance = min(localDistance, max(minLocalBytes, distance/localShare))
	}
	near := min(p.size, s.reach(localDistance, g.likely, c))
	l := lookahead{end: near, validFor: min(distance, p.consumed()) / 16}
	if near > s.next {
		l.local = between(p.off, near)
	}
	if near > s.next && p.isBroadcast() {
		l.relayed = p.relayedSpan()
	}
	if viaOwners || g.likely < min(g.possible, distance+c.RequestBytes) {
		l.end = min(p.size, s.reach(distance, g.possible, c))
	}
	if l.end > near {
		l.atOwners = between(max(s.ahead, s.next), l.end)
	}
	l.overrun = c.RequestEnd(max(0, s.next+min(localDistance, g.likely)-p.size))
	return l
}

// bound applies the limits that hold under every policy. In its result, possible includes likely.
func (p position) bound(g guess) guess {
	if !p.speculates() {
		g.likely = min(g.likely, p.stream.run/speculationShare)
	}
	if p.stream.gaps > p.stream.run/gapShare {
		g.likely = 0
	}
	if !p.speculates() || !p.waited {
		g.possible = 0
	}
	g.likely = min(g.likely, p.limit)
	g.possible = min(max(g.likely, g.possible), p.limit)
	if p.path.Unshared {
		return p.withoutOwners(g)
	}
	if p.path.Owned {
		g.likely = g.possible
	}
	return g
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
