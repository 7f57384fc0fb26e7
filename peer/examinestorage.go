package peer

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/transfer"
)

const (
	// A disk is tested if all its requests together are slower by diskFactor than a single request elsewhere. The
	// factor is small, because that single request has shared its link with the reader's other requests.
	diskFactor = 1.5
	// successorTestTime limits the test of a successor. It is several times the latency of an object store.
	successorTestTime = 400 * time.Millisecond
	// Up to maxChanceResponses responses to a healthy member may be slow at once by chance.
	maxChanceResponses = 3
	// minSuccessorRate is the rate that passes the smallest test of a successor.
	minSuccessorRate = minTestBlocks * float64(time.Second) / float64(successorTestTime)
)

// judgeStorage excludes an owner whose link could carry linkRate, if its successor delivers the awaited blocks much
// faster. That test costs an origin request, so everything else must already point to the owner.
func (e *examination) judgeStorage(ctx context.Context, linkRate float64) *health.Exclusion {
	successorDownloads := e.p.measureDownloads(ctx, e.late.Load().successor())
	cause, rate := e.storageFault(ctx, ownerRounds*roundTime, linkRate)
	t := e.traffic.Load()
	// An origin that is at its limit starves some connections, and a single test may be lucky.
	if cause == health.SlowOrigin && <-successorDownloads < max(ownerFactor*rate, minSuccessorRate) {
		return nil
	}
	if cause == "" || t.late.successor() == "" || !e.p.suspects.originTests.Allow() {
		return nil
	}
	req := t.late.req
	req.Span = t.late.testSpan(ownerFactor * rate)
	pace := t.late.currentPace()
	if cause == health.SlowOrigin {
		return e.judgePath(ctx, t, req, pace)
	}
	sample, _ := e.p.testBlocks(ctx, t.late.successor(), req, successorTestTime)
	if !e.successorIsFaster(t.late, sample, pace) {
		return nil
	}
	if still, _ := e.storageFault(ctx, time.Since(e.start)+roundTime, math.Inf(1)); still != cause {
		return nil
	}
	return e.exclusion(cause, health.AllReads, 1/pace.Seconds(), 1/max(1, sample.Pace()).Seconds())
}

// judgePath has the successor download the blocks of req. A suspect with only a few slow responses downloads them too,
// because an origin makes some responses slow for any node. A suspect with many is only watched: its downloads may be
// waiting for its disk, which the test does not use.
func (e *examination) judgePath(
	ctx context.Context, t *traffic, req chunk.Request, pace time.Duration,
) *health.Exclusion {
	late := t.late
	suspectDone := make(chan struct{})
	hasFewResponses := t.responses <= maxChanceResponses*int64(t.reports)
	if hasFewResponses {
		go func() {
			defer close(suspectDone)
			_ = e.p.cfg.Transfer.TestOrigin(ctx, e.suspect.target(), req) // a failure is no evidence of slowness
		}()
	}
	sample := e.p.testDownload(ctx, late.successor(), req)
	if !e.successorIsFaster(late, sample, pace) {
		return nil
	}
	successorRate := 1 / max(1, sample.Pace()).Seconds()
	if hasFewResponses {
		select {
		case <-ctx.Done():
			return nil
		case <-suspectDone:
			return nil
		case <-time.After(max(roundTime, sample.Waited)):
		}
	} else if <-e.p.measureDownloads(ctx, e.suspect.ID) > successorRate/health.SuspectFactor {
		return nil // the origin has become faster for the suspect too
	}
	return e.exclusion(health.SlowOrigin, scopeOf(req), 1/pace.Seconds(), successorRate)
}

// successorIsFaster evaluates the test of the successor, for a suspect that takes pace per block.
func (e *examination) successorIsFaster(late *monitor, test health.Sample, pace time.Duration) bool {
	if !test.InFlight {
		return test.Steps > 0 && pace.Seconds() >= ownerFactor*test.Pace().Seconds()
	}
	// An equally slow successor ends the suspicion. But a lower bound must not become the only comparison.
	if late.compare().Usual > 0 {
		e.p.paces.Observe(time.Now(), late.kind(), late.successor(), test)
	}
	e.p.suspects.originTests.Reserve() // the test counts twice, because the origin may be at its limit
	return false
}

// measureDownloads watches a member for roundTime, in the background. The channel then receives the average rate of
// the responses that origins are sending to the member: infinity if there are none, and 0 if it does not report.
func (p *Peers) measureDownloads(ctx context.Context, id string) <-chan float64 {
	result := make(chan float64, 1)
	go func() {
		ctx, cancel := context.WithTimeout(ctx, maxCounterWait)
		defer cancel()
		m, _ := p.cfg.Members.Lookup(id) // the requests fail if it has left
		before, errBefore := p.cfg.Transfer.Probe(ctx, m.target(), chunk.Request{})
		start := time.Now()
		_ = backoff.Sleep(ctx, roundTime) // the next probe then fails
		after, errAfter := p.cfg.Transfer.Probe(ctx, m.target(), chunk.Request{})
		blocks := float64(after.OriginBytes-before.OriginBytes) / float64(p.cfg.Geometry.BlockBytes)
		responses := min(before.OriginResponses, after.OriginResponses)
		switch {
		case errBefore != nil || errAfter != nil:
			result <- 0
		case responses == 0:
			result <- math.Inf(1)
		default:
			result <- blocks / time.Since(start).Seconds() / float64(responses)
		}
	}()
	return result
}

// perResponse returns the average rate of one origin response to the suspect, or 0 if no report has shown one.
func (t *traffic) perResponse() float64 {
	if t.responses == 0 {
		return 0
	}
	return t.fromOrigin * float64(t.reports) / float64(t.responses)
}

// storageFault waits until the examination has the given age. It returns the part of an owner with a healthy link
// for which requests wait, health.SlowDisk or health.SlowOrigin, or "" if the evidence does not suffice. It also
// returns the rate that a successor must exceed: that of the whole disk, or that of one response from the origin.
func (e *examination) storageFault(ctx context.Context, age time.Duration, linkRate float64) (string, float64) {
	if backoff.Sleep(ctx, age-time.Since(e.start)) != nil {
		return "", 0
	}
	if late := e.late.Load(); late.ended.Load() && late.isCached() {
		_ = backoff.Sleep(ctx, roundTime) // the next request becomes late
	}
	t := e.traffic.Load()
	if t.reports == 0 { // the report needs the disk, which may hang
		t.late.noteCached(true)
	}
	pace := t.late.compare()
	mayForward := t.late.src.standIn && t.late.src.level != levelStandIn // to an owner that is unresponsive
	if t.late.isLookup() || mayForward {
		return "", 0
	}
	usual := minTestRate
	if pace.Usual > 0 {
		usual = 1 / pace.Usual.Seconds()
	} else if !e.mayTestOnlyOwner(t) {
		return "", 0
	}
	stalled := t.late.isStalled()
	if linkRate < ownerFactor*max(t.sent, t.small) || t.isBusyReceiving(linkRate) && !stalled {
		return "", 0 // the owner is merely busy
	}
	if t.late.isCached() {
		isInDemand := usual < diskFactor*t.sent && !stalled
		isLate := e.isWaiting() && t.late.isOutlier()
		if t.missed || isInDemand || !isLate { // a miss may be the fault of one tenant's origin
			return "", 0
		}
		return health.SlowDisk, t.sent
	}
	// An origin that throttles or delays single requests sends nothing meanwhile, and an owner that is in demand
	// has a queue. Only a slow path makes every response slow.
	isPersistent := 2*t.downloading > t.reports || pace.AlwaysSlow && pace.Usual > 0
	// The usual pace of short requests shows only the origin's latency, so a very low total rate counts too.
	isSlow := t.perResponse() <= usual || max(t.fromOrigin, t.perResponse()) <= minTestRate
	// A capped origin may have slowed the other members too since the examination began.
	isStillOutlier := t.late.currentPace() >= health.SuspectFactor*pace.Usual
	if !isPersistent || !isSlow || !isStillOutlier {
		return "", 0
	}
	return health.SlowOrigin, t.perResponse()
}

// mayTestOnlyOwner reports whether to test an owner that cannot be compared with another member. All its work must
// be slower than the smallest test. Its path to the origin is tested only once, because the origin may be capped.
func (e *examination) mayTestOnlyOwner(t *traffic) bool {
	isRepeated := t.missed && e.attempt > 0
	// A relay may have read nothing else, and its readers cannot judge the owner, whom they do not ask.
	isRelaying := t.late.req.From != "" && t.late.req.Level >= levelRoot
	isWorthTest := t.late.isLarge() || isRelaying
	return isWorthTest && !isRepeated && t.reports > 1 && minTestRate >= ownerFactor*t.fromOrigin
}

// currentPace returns the member's average pace, or the pace of this request if that is worse. The average lags behind.
func (m *monitor) currentPace() time.Duration { return max(m.compare().Own, m.sample().Pace()) }

// testSpan returns blocks from the rest of the awaited chunk, as many as arrive in successorTestTime at the given rate.
func (m *monitor) testSpan(rate float64) chunk.Span {
	g := m.p.cfg.Geometry
	whole := g.ChunkSpan(m.req.Object.Size, g.ChunkOf(m.req.Span.First))
	blocks := min(whole.Count, max(minTestBlocks, uint32(rate*successorTestTime.Seconds())+1))
	// The position is random, because the successor may have the blocks of earlier tests in its cache.
	last := whole.End() - blocks
	first := min(last, m.req.Span.First+uint32(m.steps.Load())+1)
	return chunk.Span{First: first + rand.N(last-first+1), Count: blocks}
}

// successor returns the member with the best pace among those that could replace the request's owner, because the
// first may be slow too, or "". It skips this node, which may have received the blocks of the test from the owner.
func (m *monitor) successor() (best string) {
	p := m.p
	var bestPace time.Duration
	for _, id := range p.owners(m.req) {
		if id == p.cfg.Self || id == m.src.ID || !p.available(id) {
			continue
		}
		pace := p.paces.Compare(time.Now(), m.kind(), id).Own
		if best == "" || pace < bestPace {
			best = id
			bestPace = pace
		}
	}
	return best
}

// testDownload has a member download the blocks of req from the origin, even if it has cached them. The sample is in
// flight if the download failed or took longer than successorTestTime.
func (p *Peers) testDownload(ctx context.Context, id string, req chunk.Request) health.Sample {
	ctx, cancel := context.WithTimeout(ctx, successorTestTime)
	defer cancel()
	m, _ := p.cfg.Members.Lookup(id) // the request fails if it has left
	start := time.Now()
	err := p.cfg.Transfer.TestOrigin(ctx, m.target(), req)
	if errors.Is(err, objstore.ErrInvalid) { // version 0.2 lacks the request
		sample, hits := p.testBlocks(ctx, id, req, successorTestTime)
		sample.Steps -= hits
		return sample
	}
	if err != nil {
		p.cfg.Logger.Debug("test download failed", "peer", id, "error", err)
		return health.Sample{Waited: time.Since(start), InFlight: true}
	}
	return health.Sample{Waited: time.Since(start), Steps: int(req.Span.Count)}
}

// testBlocks has a member serve req as its owner, and discards the blocks. The sample is in flight if the request
// failed or took longer than timeout. hits counts the blocks that the member had in its cache.
func (p *Peers) testBlocks(
	ctx context.Context, id string, req chunk.Request, timeout time.Duration,
) (s health.Sample, hits int) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m, _ := p.cfg.Members.Lookup(id) // the request fails if it has left
	req.Level = levelStandIn
	start := time.Now()
	err := p.cfg.Transfer.Fetch(ctx, m.target(), transfer.Request{Request: req}, func(b chunk.Block) error {
		s.Steps++
		if b.Route == chunk.RoutePeerCache {
			hits++
		}
		return nil
	})
	s.Waited = time.Since(start)
	s.InFlight = err != nil
	return s, hits
}
