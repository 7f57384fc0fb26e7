package slow

import (
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/hedge"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/transfer"
)

// CheckInterval is the time between two calls of [Request.Check]. It is also the total time that an outlier's requests
// must have taken before the member is examined.
const CheckInterval = 200 * time.Millisecond

// A Source is the member that serves a request.
type Source struct {
	Member   transfer.Target
	Upstream string // for a relay, the ID of the member that it fetches from
}

// isRelay reports whether the member forwards another's data. In a striped file, a chunk's owner can also have the
// turn to relay it. It is then judged as an owner, because it could never lag behind itself.
func (s Source) isRelay() bool { return s.Upstream != "" && s.Upstream != s.Member.ID }

// A Request times one request for blocks or metadata. It is safe for concurrent use.
type Request struct {
	Source
	d     *Detector
	req   chunk.Request
	start time.Time

	steps       atomic.Int32 // blocks or responses received
	hit, missed atomic.Bool  // the member had some of the blocks in its cache, or lacked some
	ended       atomic.Bool

	delivering   atomic.Bool  // this node is storing a block
	deliveryTime atomic.Int64 // nanoseconds spent storing blocks, which do not count against the member
}

// Begin starts to time a request. One without blocks stands for a lookup. The caller must call [Request.End].
func (d *Detector) Begin(src Source, req chunk.Request) *Request {
	return &Request{Source: src, d: d, req: req, start: time.Now()}
}

// Step records the arrival of a block or a metadata response.
func (r *Request) Step() { r.steps.Add(1) }

// Steps returns the number of calls of Step.
func (r *Request) Steps() int { return int(r.steps.Load()) }

// Check records the pace so far, so that a request need not end before its member is examined.
func (r *Request) Check() {
	if !r.delivering.Load() && r.sample().Waited >= hedge.MinDelay {
		r.observe()
	}
}

// End records the pace of the whole request.
func (r *Request) End() {
	r.ended.Store(true)
	if r.Steps() > 0 {
		r.observe()
	}
}

func (r *Request) isLookup() bool { return r.req.Span.Count == 0 }

func (r *Request) isCached() bool { return r.hit.Load() && !r.missed.Load() }

// NoteCached records whether the member had some of the requested blocks.
func (r *Request) NoteCached(cached bool) {
	if cached {
		r.hit.Store(true)
	} else {
		r.missed.Store(true)
	}
}

// trails reports whether the request still lacks some of the blocks that a member had a while ago. A healthy
// request trails by two blocks: one on each hop.
func (r *Request) trails(available int) bool {
	if r.ended.Load() || r.delivering.Load() { // while this node stores a block, the member cannot send more
		return false
	}
	return available > r.Steps()+2 || available == int(r.req.Span.Count)
}

// Deliver passes a block to the caller. The time that this takes does not count toward the member's pace.
func (r *Request) Deliver(b chunk.Block, to chunk.Deliver) error {
	r.delivering.Store(true)
	defer r.delivering.Store(false)
	start := time.Now()
	err := to(b)
	r.deliveryTime.Add(int64(time.Since(start)))
	return err
}

// A kind groups the requests whose times are comparable. The bucket and the identity are set only if the time
// depends on the origin.
type kind struct {
	lookup, relayed bool
	bucket          objstore.Bucket
	identity        chunk.Identity
}

// kind returns the kind of the request. Blocks count as uncached until the member shows otherwise.
func (r *Request) kind() kind {
	if r.isCached() && !r.isRelay() && !r.isLookup() {
		return kind{}
	}
	return kind{
		lookup: r.isLookup(), relayed: r.isRelay(),
		bucket: objstore.BucketOf(r.req.Object), identity: r.req.Access.Identity,
	}
}

// sample describes the request so far.
func (r *Request) sample() sample {
	waited := time.Since(r.start) - time.Duration(r.deliveryTime.Load())
	return sample{Waited: waited, Steps: r.Steps(), InFlight: !r.ended.Load()}
}

// observe records the request's pace, and has the member examined if it has been an outlier for long enough.
func (r *Request) observe() {
	if r.d.paces.Observe(time.Now(), r.kind(), r.Member.ID, r.sample()) >= CheckInterval && r.isOutlier() {
		r.d.examine(r)
	}
}

// compare returns the paces of the member and of the others for requests like this one.
func (r *Request) compare() comparison {
	return r.d.paces.Compare(time.Now(), r.kind(), r.Member.ID, paceTTL)
}

// A progress records how far a request had come at some time.
type progress struct {
	request *Request
	at      time.Time
	steps   int
}

func (r *Request) progress() progress { return progress{request: r, at: time.Now(), steps: r.Steps()} }

// isOvertaken reports whether the members that are serving such requests right now are much faster, both than the
// member's recorded pace and than the request has been since p. The recorded pace alone would blame a relay for the
// time in which it had nothing to forward.
func (p progress) isOvertaken() bool {
	r := p.request
	pace := r.d.paces.Compare(time.Now(), r.kind(), r.Member.ID, roundTime)
	slowPace := suspectFactor * pace.Usual
	blocks := r.Steps() - p.steps - 1 // the first may have been almost complete
	return pace.Usual > 0 && pace.Own >= slowPace && time.Since(p.at) >= time.Duration(blocks)*slowPace
}

// isOutlier reports whether the member takes much longer than the others, or no other has served such a request.
func (r *Request) isOutlier() bool {
	pace := r.compare()
	if r.isLookup() && pace.Usual == 0 { // names are spread evenly, so other members will soon have samples
		return false
	}
	return pace.Own == 0 || pace.Own >= suspectFactor*pace.Usual
}
