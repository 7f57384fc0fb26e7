package peer

import (
	"context"
	"math/rand/v2"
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
	// A member that takes suspectFactor times as long as the others is examined, and can lose its turns as a relay.
	// To lose its chunks, which costs origin requests, it must be slower by ownerFactor in each of ownerRounds.
	suspectFactor = 2
	ownerFactor   = 2.5
	ownerRounds   = 3
	// maxAckSlowdown is how many times slower a healthy owner may send while its downlink is full.
	maxAckSlowdown = 3
	// roundTime is the length of one measurement. It outlasts a TCP retransmission.
	roundTime = 250 * time.Millisecond
	// A test transfers at least minTestBlocks, so that it measures more than the latency, and at most
	// maxTestChunks, which takes 10 ms at 100 Gbit/s.
	minTestBlocks = 4
	maxTestChunks = 16
	// successorTestTime limits the test of a successor. It is several times the latency of an object store.
	successorTestTime = 400 * time.Millisecond
	// blindTestShare is the share of an object that all readers together may have the origin send again, to test
	// an owner that they cannot compare with any other.
	blindTestShare = 0.02
	// maxQuietTime bounds the time for which such an owner is not tested after it has done well.
	maxQuietTime = 10 * time.Second
)

// An examination finds out whether a member is the cause of a late request. A member also appears slow if this
// node, the origin or the whole cluster is, or if it is merely in demand. So other members must do better now, and
// better than the suspect does for all its readers together. See docs/design/health.md.
//
// Rates are in blocks per second.
type examination struct {
	*monitor // of the late request, which may have ended
	suspect  *suspect

	first   transfer.Progress // the suspect's counters at firstAt
	firstAt time.Time
	ownAt   int64         // blocks that this node had received by then
	cpuWait time.Duration // Config.CPUWait at that time

	sent, received float64 // the suspect's rates since firstAt, with all members
	generated      float64 // its further rate of test data, for this and other nodes
	ownRate        float64 // the rate at which this node has received since then
}

// run returns the exclusion that the suspect deserves, or nil.
func (e *examination) run(ctx context.Context) *health.Exclusion {
	if !e.restart(ctx) {
		return nil
	}
	if e.src.isRelay() {
		return e.judgeRelay(ctx)
	}
	// The blocks so far do not show this: the rest may await the origin, and a hung disk sends none.
	e.noteCached(e.first.CachedBlocks == int(e.req.Span.Count))
	return e.judgeOwner(ctx)
}

func (e *examination) probe(ctx context.Context, m Member) (transfer.Progress, error) {
	return e.p.cfg.Transfer.Probe(ctx, m.target(), e.req)
}

// restart begins a new measurement, and reports whether the suspect has answered.
func (e *examination) restart(ctx context.Context) bool {
	var err error
	e.first, err = e.probe(ctx, e.src.Member)
	e.firstAt = time.Now()
	e.cpuWait = e.p.cfg.CPUWait()
	e.ownAt = e.p.cfg.Transfer.Stats().ReceivedBlocks.Load()
	return err == nil
}

// measure updates the rates after the given time, and reports whether the member is still a suspect.
func (e *examination) measure(ctx context.Context, after time.Duration) bool {
	_ = backoff.Sleep(ctx, after) // the probe then fails
	now, err := e.probe(ctx, e.src.Member)
	seconds := time.Since(e.firstAt).Seconds()
	blockBytes := float64(e.p.cfg.Geometry.BlockBytes)
	// The added block may have been about to complete.
	e.sent = (float64(now.SentBytes-e.first.SentBytes)/blockBytes + 1) / seconds
	e.received = (float64(now.ReceivedBytes-e.first.ReceivedBytes)/blockBytes + 1) / seconds
	e.generated = float64(now.GeneratedBytes-e.first.GeneratedBytes) / blockBytes / seconds
	e.ownRate = float64(e.p.cfg.Transfer.Stats().ReceivedBlocks.Load()-e.ownAt) / seconds
	return err == nil && e.isOutlier()
}

// judgeRelay excludes a relay at which blocks queue, although it moves much less than this node receives.
func (e *examination) judgeRelay(ctx context.Context) *health.Exclusion {
	upstream, ok := e.p.cfg.Members.Lookup(e.src.upstream)
	if !ok {
		return nil
	}
	available, err := e.probe(ctx, upstream)
	if err != nil || !e.measure(ctx, 2*roundTime) {
		return nil
	}
	rate := e.credited(e.sent, suspectFactor)
	switch {
	case e.trails(e.first):
	case e.trails(available):
		rate = max(rate, e.received)
	default:
		return nil // the relay is waiting too
	}
	usual := e.ownRate
	if usual < suspectFactor*rate && e.p.suspects.tests.Allow() { // this node may be waiting for nothing else
		usual, _ = e.p.testLink(ctx, upstream, suspectFactor*rate)
	}
	if usual < suspectFactor*rate {
		return nil
	}
	return e.exclusion(health.SlowRelay, health.Relaying, rate, usual)
}

// credited raises the suspect's rate of sending towards the rate at which it receives, by at most the given factor.
// A full downlink delays and drops acknowledgments, so even a healthy member then sends slowly.
func (e *examination) credited(sent, factor float64) float64 {
	return max(sent, min(e.received, factor*sent))
}

// trails reports whether the request still lacks blocks that a member had at the start of the examination. A
// healthy request trails by two blocks: one on each hop.
func (e *examination) trails(p transfer.Progress) bool {
	steps := int(e.steps.Load())
	return !e.ended.Load() && (p.CachedBlocks > steps+2 || p.CachedBlocks == int(e.req.Span.Count))
}

// judgeOwner compares the link of an owner with that of another member, and then its blocks with its successor's.
func (e *examination) judgeOwner(ctx context.Context) *health.Exclusion {
	reference, ok := e.reference()
	if !ok || !e.measure(ctx, roundTime) || !e.p.suspects.tests.Allow() {
		return nil
	}
	var usual, best float64
	for range ownerRounds {
		usual, _ = e.p.testLink(ctx, reference, ownerFactor*e.sent)
		if !e.p.health.Preferred(e.src.ID, health.Relay) && e.ownRate >= ownerFactor*e.received {
			usual = max(usual, e.ownRate) // a broadcast leaves no room for test data, but is a test itself
		}
		if usual < e.sent {
			e.awaitSlowdown(ctx)
			return nil
		}
		// If the other member cannot even finish the smallest test, the whole cluster may be overloaded.
		if usual < max(ownerFactor*e.sent, minTestBlocks/roundTime.Seconds()) {
			return nil
		}
		rate, took := e.p.testLink(ctx, e.src.Member, ownerFactor*e.sent)
		best = max(best, rate)
		if took < hedge.MinDelay || usual < ownerFactor*best {
			return e.judgeStorage(ctx, usual)
		}
	}
	if !e.measure(ctx, 0) || usual < ownerFactor*e.credited(e.sent+e.generated, maxAckSlowdown) {
		return nil
	}
	return e.exclusion(health.SlowLink, health.AllReads, max(best, e.sent+e.generated), usual)
}

// awaitSlowdown delays the next test of a file's only owner, which is always a suspect, while that keeps its rate.
func (e *examination) awaitSlowdown(ctx context.Context) {
	before := e.sent
	for range maxQuietTime / (2 * roundTime) {
		_, usual := e.compare()
		if usual > 0 || !e.restart(ctx) || !e.measure(ctx, 2*roundTime) || e.sent*suspectFactor < before {
			return
		}
	}
}

// reference returns a random healthy member of this node's zone other than the suspect.
func (e *examination) reference() (Member, bool) {
	for _, id := range e.p.cfg.Ring.Owners(rand.Uint64(), nil) {
		m, ok := e.p.acquire(id)
		if ok && id != e.src.ID && id != e.p.cfg.Self && e.p.health.Preferred(id, health.Relay) {
			return m, true
		}
	}
	return Member{}, false
}

// judgeStorage excludes an owner whose link could carry linkRate and is mostly idle, if its successor delivers
// the awaited blocks much faster.
func (e *examination) judgeStorage(ctx context.Context, linkRate float64) *health.Exclusion {
	mayForward := e.src.standIn && e.src.level != levelStandIn // to an owner that it has not found unresponsive
	if e.isLookup() || mayForward || !e.measure(ctx, roundTime) || !e.isCached() && !e.suspect.isLate() {
		return nil
	}
	pace, usual := e.compare()
	if current := e.sample(); current.InFlight {
		pace = max(pace, current.Pace()) // the average lags behind
	}
	cause := health.SlowOrigin
	scope := scopeOf(e.req)
	busy := linkRate < ownerFactor*max(e.sent, e.received)
	if e.isCached() {
		if e.ended.Load() { // only this request is known not to wait for the origin, which a tenant may control
			return nil
		}
		cause, scope = health.SlowDisk, health.AllReads
		busy = usual == 0 || e.sent*ownerFactor*usual.Seconds() > 1
	}
	successor := e.successor()
	req := e.req
	req.Span = e.successorTest(usual == 0)
	sentBefore := e.sent
	if busy || e.lacksCPU() || successor == "" || req.Span.Count == 0 || !e.restart(ctx) {
		return nil
	}
	sample, hit := e.p.testBlocks(ctx, successor, req, successorTestTime)
	if hit && cause == health.SlowOrigin {
		return nil
	}
	e.p.paces.Observe(time.Now(), e.kind(), successor, sample) // an equally slow successor ends the suspicion
	rate := 1 / max(1, sample.Pace()).Seconds()
	if sample.InFlight || rate*pace.Seconds() < ownerFactor {
		return nil
	}
	// The origin may just have become faster for both.
	if !e.measure(ctx, roundTime) || !e.suspect.isLate() || e.sent > max(rate/ownerFactor, suspectFactor*sentBefore) {
		return nil
	}
	return e.exclusion(cause, scope, 1/pace.Seconds(), rate)
}

// lacksCPU reports whether tasks on this machine have waited for a CPU during most of the measurement. The times of
// single requests then vary too much to justify a test that costs origin requests.
func (e *examination) lacksCPU() bool { return e.p.cfg.CPUWait()-e.cpuWait > time.Since(e.firstAt)/2 }

// successorTest returns the blocks that a successor must deliver in successorTestTime: ownerFactor times what the
// suspect sends to everyone, from the rest of the awaited chunk. blind is set if no other member has a sample.
func (e *examination) successorTest(blind bool) chunk.Span {
	g, size := e.p.cfg.Geometry, e.req.Object.Size
	whole := g.ChunkSpan(size, g.ChunkOf(e.req.Span.First))
	blocks := min(whole.Count, max(minTestBlocks, uint32(ownerFactor*e.sent*successorTestTime.Seconds())+1))
	if blind && e.p.isStriped(e.req) {
		return chunk.Span{} // the other owners will soon have samples
	}
	if blind {
		readers := e.p.cfg.Members.ZoneSize(e.p.cfg.Self)
		blocks = min(blocks, uint32(blindTestShare*float64(g.Blocks(size))/float64(readers)))
	}
	// The position is random, because the successor has the blocks of earlier tests in its cache.
	last := whole.End() - blocks
	first := min(last, e.req.Span.First+uint32(e.steps.Load()))
	return chunk.Span{First: first + rand.N(last-first+1), Count: blocks}
}

// successor returns the successor with the best pace, because the first may be slow too, or "". It skips this node,
// which may have received the blocks of the test from the suspect.
func (e *examination) successor() (best string) {
	var bestPace time.Duration
	for _, id := range e.p.owners(e.req) {
		pace, _ := e.p.paces.Compare(time.Now(), e.kind(), id)
		pace += rand.N(hedge.MinDelay) // repeated tests take turns among similar members
		if id != e.src.ID && id != e.p.cfg.Self && e.p.available(id) && (best == "" || pace < bestPace) {
			best, bestPace = id, pace
		}
	}
	return best
}

func (e *examination) exclusion(cause string, scope health.Scope, rate, usual float64) *health.Exclusion {
	return &health.Exclusion{
		Member: e.src.ID, Scope: string(scope), Cause: cause, Factor: usual / rate,
		UsualPaceNanos: int64(float64(time.Second) / usual),
	}
}

// testLink requests as many generated blocks as arrive in roundTime at the wanted rate. It returns their rate and
// the time taken, which is at most roundTime.
func (p *Peers) testLink(ctx context.Context, m Member, wanted float64) (rate float64, took time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, roundTime)
	defer cancel()
	g := p.cfg.Geometry
	size := max(minTestBlocks, int64(wanted*roundTime.Seconds())+1) * g.BlockBytes
	start := time.Now()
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

// testBlocks has a member serve req as its owner, and discards the blocks. The sample is in flight if the request
// failed or took longer than timeout. hit reports that the member had a block in its cache.
func (p *Peers) testBlocks(
	ctx context.Context, id string, req chunk.Request, timeout time.Duration,
) (s health.Sample, hit bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m, _ := p.cfg.Members.Lookup(id) // the request fails if it has left
	req.Level = levelStandIn
	start := time.Now()
	err := p.cfg.Transfer.Fetch(ctx, m.target(), transfer.Request{Request: req}, func(b chunk.Block) error {
		s.Steps++
		hit = hit || b.Route == chunk.RoutePeerCache
		return nil
	})
	s.Waited = time.Since(start)
	s.InFlight = err != nil
	return s, hit
}
