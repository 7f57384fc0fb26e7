package peer

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/hedge"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/transfer"
)

const (
	// A relay is excluded if it is slower by health.SuspectFactor. Excluding an owner costs origin requests, so
	// an owner must be slower by ownerFactor, in each of at least ownerRounds measurements.
	ownerFactor = 2.5
	ownerRounds = 3
	// A full link does not explain stalledPace per block, if that is also stalledFactor times the usual pace.
	stalledPace   = 2500 * time.Millisecond
	stalledFactor = 6
	// roundTime is the length of one measurement. It outlasts a TCP retransmission.
	roundTime = 250 * time.Millisecond
	// maxCounterWait is how long an owner has to show that it is slow only because it serves many readers.
	maxCounterWait = 1500 * time.Millisecond
	// Some members get maxBusyWait instead, because they report late even if they are healthy: the relays and the only
	// owner of a broadcast, whose links are full, and an owner at which requests for small files are queuing.
	maxBusyWait = 5 * time.Second
	// maxBurstTime is how long a burst may keep blocks waiting at a healthy relay or at its upstream member.
	maxBurstTime = 1500 * time.Millisecond
	// Serving requestsPerBlock small requests counts as sending a block. Each takes about as much CPU time as a
	// block, but a member with a slow link can serve many too.
	requestsPerBlock = 4
	// A test transfers at least minTestBlocks, so that it measures more than the latency, and at most
	// maxTestChunks, which takes 10 ms at 100 Gbit/s.
	minTestBlocks = 4
	maxTestChunks = 16
	minTestRate   = minTestBlocks * float64(time.Second/roundTime)
	// minOnlyOwnerBlocks is the size of an object of which a test repeats under 2%.
	minOnlyOwnerBlocks = 64 * minTestBlocks
)

// An examination finds out whether a member, the suspect, is the cause of late requests. A member also appears slow
// if this node, the origin or the whole cluster is slow, or if the member is merely in demand. So another member must
// do better now, and better than the suspect does for all its readers together. See docs/design/health.md.
//
// Rates are in blocks per second.
type examination struct {
	p       *Peers
	suspect Member
	start   time.Time
	attempt int  // the number of recent examinations whose tests the suspect has passed
	counts  bool // as an attempt, because it has tested the reference

	late    atomic.Pointer[monitor] // a late request, which may have ended
	traffic atomic.Pointer[traffic] // never nil
}

// traffic is what the suspect has reported since the start of an examination.
type traffic struct {
	reports        int      // the rates need two
	late           *monitor // the request to which the latest report refers
	sent, received float64  // with all members and origins
	fromOrigin     float64  // part of received
	generated      float64  // test data, sent to this and other nodes
	small          float64  // requests for small objects, converted to blocks
	missed         bool     // in some report, the suspect lacked blocks of the late request
	downloading    int      // the reports in which an origin was sending to the suspect
	responses      int64    // that origins were sending to the suspect, summed over the reports
}

// isBusyReceiving reports whether a full downlink, which delays sending too, explains the suspect's pace. Outside a
// broadcast it explains at most stalledFactor, or a sick member that runs a job would never be excluded.
func (t *traffic) isBusyReceiving(linkRate float64) bool {
	if linkRate >= ownerFactor*t.received {
		return false
	}
	pace := t.late.compare()
	return t.late.isDuringBroadcast() || pace.Usual == 0 || pace.Own < max(paceInterval, stalledFactor*pace.Usual)
}

// run returns the exclusion that the suspect deserves, or nil.
func (e *examination) run(ctx context.Context) *health.Exclusion {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	late := e.late.Load()
	e.traffic.Store(&traffic{late: late})
	reference, ok := e.p.cfg.Members.Lookup(late.src.upstream)
	if !late.src.isRelay() {
		reference, ok = e.p.reference(e.suspect.ID, e.attempt)
		if ok && !e.answersPromptly(ctx, reference) {
			e.counts = true // the next attempt uses another reference
			return nil
		}
	}
	if !ok {
		return nil
	}
	e.start = time.Now()
	e.p.health.Go(func(context.Context) { e.followCounters(ctx) })
	if late.src.isRelay() {
		return e.judgeRelay(ctx, reference)
	}
	return e.judgeOwner(ctx, reference)
}

// answersPromptly is the cheapest test of the reference. It keeps further tests away from an overloaded cluster.
func (e *examination) answersPromptly(ctx context.Context, reference Member) bool {
	ctx, cancel := context.WithTimeout(ctx, roundTime)
	defer cancel()
	return e.p.cfg.Transfer.Ping(ctx, reference.target()) == nil
}

// followCounters updates e.traffic until ctx is done. The tests do not wait for it, because a suspect with a full
// link or without CPU can take many seconds to report.
func (e *examination) followCounters(ctx context.Context) {
	var first transfer.Progress
	var firstAt time.Time
	rate := func(bytes int64) float64 {
		return float64(bytes) / float64(e.p.cfg.Geometry.BlockBytes) / time.Since(firstAt).Seconds()
	}
	for {
		late := e.late.Load()
		now, err := e.p.cfg.Transfer.Probe(ctx, e.suspect.target(), late.req)
		if err != nil {
			return
		}
		late.noteCached(now.CachedBlocks == int(late.req.Span.Count))
		late.available.Store(int32(now.CachedBlocks))
		t := *e.traffic.Load()
		t.reports++
		t.missed = t.missed || !late.isCached()
		t.late = late
		t.responses += now.OriginResponses
		if now.OriginResponses > 0 {
			t.downloading++
		}
		if t.reports == 1 {
			first = now
			firstAt = time.Now()
		} else {
			unfinished := e.p.cfg.Geometry.BlockBytes // the counters advance by whole blocks
			t.sent = rate(now.SentBytes - first.SentBytes + unfinished)
			t.small = float64(now.SmallRequests-first.SmallRequests) / requestsPerBlock / time.Since(firstAt).Seconds()
			t.fromOrigin = rate(now.OriginBytes - first.OriginBytes)
			t.received = t.fromOrigin + rate(now.ReceivedBytes-first.ReceivedBytes+unfinished)
			t.generated = rate(now.GeneratedBytes - first.GeneratedBytes)
		}
		e.traffic.Store(&t)
		_ = backoff.Sleep(ctx, paceInterval) // the next probe then fails
	}
}

// awaitReports waits until the suspect has sent count reports, or the examination has the given age.
func (e *examination) awaitReports(ctx context.Context, count int, age time.Duration) {
	for e.traffic.Load().reports < count && time.Since(e.start) < age && ctx.Err() == nil {
		_ = backoff.Sleep(ctx, hedge.MinDelay)
	}
}

// remainsOutlier waits until the examination has the given age, and reports whether the member is still a suspect.
func (e *examination) remainsOutlier(ctx context.Context, age time.Duration) bool {
	return backoff.Sleep(ctx, age-time.Since(e.start)) == nil && e.traffic.Load().late.isOutlier()
}

// isWaiting reports whether a request to the suspect is late now, or all recent ones have been.
func (e *examination) isWaiting() bool {
	late := e.late.Load()
	return !late.ended.Load() || late.compare().AlwaysSlow
}

// testReference returns the rate at which a healthy member sends test data, or 0 if no test is allowed now. While
// this node or the suspect nearly fills a link, no member can do much better, and test data would displace real data.
func (e *examination) testReference(ctx context.Context, reference Member, wanted, ownRate float64) float64 {
	s := e.p.suspects
	if s.fillsLink(max(ownRate, e.traffic.Load().sent)) || !e.counts && !s.linkTests.Allow() {
		return 0
	}
	e.counts = true
	meanwhile := e.p.measureReceiving()
	rate, _ := e.p.testLink(ctx, reference, wanted)
	if own := meanwhile(); rate < wanted && max(rate, own) >= minTestRate {
		s.setLinkRate(rate + own)
	}
	return rate
}

// judgeRelay excludes a relay at which blocks queue, although it moves much less than this node can receive.
func (e *examination) judgeRelay(ctx context.Context, upstream Member) *health.Exclusion {
	late := e.late.Load()
	ownRate := e.p.measureReceiving()
	limited, cancel := context.WithTimeout(ctx, maxCounterWait)
	defer cancel()
	atUpstream, err := e.p.cfg.Transfer.Probe(limited, upstream.target(), late.req)
	if err != nil || !e.remainsOutlier(ctx, time.Since(e.start)+roundTime) {
		return nil
	}
	atRelay := int(late.available.Load())
	if !e.remainsOutlier(ctx, time.Since(e.start)+roundTime) {
		return nil
	}
	e.awaitReports(ctx, 3, maxCounterWait)
	e.awaitReports(ctx, 2, maxBusyWait)
	isQueued := late.trails(atRelay) || late.trails(atUpstream.CachedBlocks)
	// A burst does not explain a relay that has the blocks and sends almost nothing.
	mayBeBurst := !late.trails(atRelay) || e.traffic.Load().sent >= minTestRate
	if !isQueued || mayBeBurst && !e.remainsOutlier(ctx, maxBurstTime) {
		return nil
	}
	t := e.traffic.Load()
	// A full downlink delays and drops acknowledgments, so even a healthy member then sends slowly.
	rate := t.sent + t.generated
	rate = max(rate, min(t.received, health.SuspectFactor*rate))
	switch {
	case late.trails(atRelay):
	case late.trails(atUpstream.CachedBlocks):
		rate = max(rate, t.received)
	default:
		return nil // the relay is waiting too
	}
	wanted := max(1, health.SuspectFactor*rate)
	usual := ownRate()
	if usual < wanted { // this node may be waiting for nothing else
		usual = e.testReference(ctx, upstream, wanted, usual)
	}
	if usual < wanted || !e.isWaiting() {
		return nil
	}
	return e.exclusion(health.SlowRelay, health.Relaying, rate, usual)
}

// judgeOwner compares the link of an owner with the link of another member. If they are alike, it goes on to the
// owner's disk and path to the origin.
func (e *examination) judgeOwner(ctx context.Context, reference Member) *health.Exclusion {
	ownRate := e.p.measureReceiving()
	if !e.remainsOutlier(ctx, roundTime) || !e.isWaiting() {
		return nil
	}
	for round := 1; round <= 2*ownerRounds; round++ {
		late := e.late.Load()
		if round > 1 && (late.mayBeOnlyOwnerOfBroadcast() || transfer.IsSmall(e.p.cfg.Geometry, late.req.Object)) {
			e.awaitReports(ctx, 2, maxBusyWait)
		}
		t := e.traffic.Load()
		// If the other member cannot even finish the smallest test, the whole cluster may be overloaded.
		wanted := max(ownerFactor*max(t.sent, t.small), minTestRate)
		usual := e.testReference(ctx, reference, wanted, ownRate())
		if !e.p.health.Preferred(e.suspect.ID, health.Relay) && ownRate() >= ownerFactor*t.received {
			usual = max(usual, ownRate()) // a broadcast leaves no room for test data, but is a test itself
		}
		if usual < wanted {
			return nil
		}
		rate, took := e.p.testLink(ctx, e.suspect, wanted)
		if rate == 0 && took < roundTime { // the request has failed, as it does during a restart
			return nil
		}
		t = e.traffic.Load()
		receivesQuickly := t.isBusyReceiving(usual)
		if took < hedge.MinDelay || usual < ownerFactor*rate || receivesQuickly && t.late.isStalled() {
			return e.judgeStorage(ctx, max(usual, rate))
		}
		measured := round >= ownerRounds && (t.reports > 1 || time.Since(e.start) > maxCounterWait)
		if measured && !receivesQuickly && usual >= ownerFactor*(max(t.sent, t.small)+t.generated) {
			return e.exclusion(health.SlowLink, health.AllReads, max(rate, t.sent+t.generated), usual)
		}
	}
	return nil
}

// reference returns a healthy member of this node's zone with which to compare a suspect. It depends only on this
// node and the attempt, so that most tests find an open connection, and a repeated test can use another member.
func (p *Peers) reference(suspect string, attempt int) (found Member, ok bool) {
	key := p.cfg.Ring.KeyOfName(p.cfg.Self + strings.Repeat("+", attempt%maxWitnesses))
	for _, id := range p.cfg.Ring.Owners(key, nil) {
		m, available := p.acquire(id)
		if !available || id == suspect || id == p.cfg.Self || !p.health.Preferred(id, health.Relay) {
			continue
		}
		if !p.suspects.isExamined(id) {
			return m, true
		}
		found = m
	}
	return found, found.ID != ""
}

// isDuringBroadcast reports whether this node has recently asked relays for blocks of the same bucket.
func (m *monitor) isDuringBroadcast() bool {
	relayed := kindOfBlocks(m.req, false)
	relayed.relayed = true
	return m.p.paces.Compare(time.Now(), relayed, "").Usual > 0
}

// mayBeOnlyOwnerOfBroadcast reports whether the member owns all of a large object that many nodes may be reading. A
// node that has read from no other member cannot tell yet.
func (m *monitor) mayBeOnlyOwnerOfBroadcast() bool {
	return m.isLarge() && !m.p.isStriped(m.req) && (m.isDuringBroadcast() || m.compare().Usual == 0)
}

func (m *monitor) isLarge() bool {
	return m.p.cfg.Geometry.Blocks(m.req.Object.Size) >= minOnlyOwnerBlocks
}

// isStalled reports whether the member has nearly stopped serving requests like this one, unlike the others.
func (m *monitor) isStalled() bool {
	pace := m.compare()
	return pace.Usual > 0 && pace.Own > max(stalledPace, stalledFactor*pace.Usual)
}

// exclusion returns the verdict, or nil if the suspect has been silent throughout. The health table deals with a
// frozen or stopped member, and takes it back as soon as it answers.
func (e *examination) exclusion(cause string, scope health.Scope, rate, usual float64) *health.Exclusion {
	if e.traffic.Load().reports == 0 && e.late.Load().member.Idle() > time.Since(e.start) {
		return nil
	}
	if rate == 0 { // less than one block has arrived
		rate = 1 / time.Since(e.start).Seconds()
	}
	return &health.Exclusion{
		Member: e.suspect.ID, Scope: string(scope), Cause: cause, Factor: usual / rate,
		UsualPaceNanos: int64(float64(time.Second) / usual),
	}
}

// measureReceiving returns a function that gives the rate at which this node has received blocks since the call.
func (p *Peers) measureReceiving() func() float64 {
	received := &p.cfg.Transfer.Stats().ReceivedBlocks
	before := received.Load()
	start := time.Now()
	return func() float64 { return float64(received.Load()-before) / time.Since(start).Seconds() }
}

// testLink requests as many generated blocks as arrive in roundTime at the wanted rate. It returns their rate and
// the time taken, which is at most roundTime.
func (p *Peers) testLink(ctx context.Context, m Member, wanted float64) (rate float64, took time.Duration) {
	start := time.Now()
	ctx, cancel := context.WithTimeout(ctx, roundTime)
	defer cancel()
	g := p.cfg.Geometry
	size := max(minTestBlocks, int64(wanted*roundTime.Seconds())+1) * g.BlockBytes
	var blocks atomic.Int64
	var streams sync.WaitGroup
	for left := min(size, maxTestChunks*g.ChunkBytes); left > 0; left -= g.ChunkBytes {
		streams.Go(func() {
			// A failure shows in the count.
			_ = p.cfg.Transfer.FetchGenerated(ctx, m.target(), min(left, g.ChunkBytes), func(chunk.Block) error {
				blocks.Add(1)
				return nil
			})
		})
	}
	streams.Wait()
	took = max(time.Microsecond, time.Since(start))
	return float64(blocks.Load()) / took.Seconds(), took
}
