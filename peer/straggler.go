package peer

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/hedge"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/transfer"
)

var errSlowLink = errors.New("peer has a slow link")

// A monitor applies the straggler rule to one block or metadata request. When the request is late
// by the definition of package hedge, the monitor sends a probe to find out whether the member is
// the cause. If so, it cancels the request, and the caller continues with the next candidate.
//
// The hedge is a probe rather than a second copy of the request because most late requests are
// waiting for the origin. A copy would not help them and would add origin or uplink traffic.
type monitor struct {
	p       *Peers
	latency *hedge.Estimator
	src     source
	req     chunk.Request // zero for metadata
	member  *health.Member
	cancel  context.CancelCauseFunc
	wg      sync.WaitGroup

	start    time.Time
	lastStep time.Time    // used only by the requesting goroutine
	steps    atomic.Int32 // blocks or responses received

	baseline linkSample // the start of the current measurement; zero until the request is late
}

// startMonitor returns the context for a request to src and its monitor. The caller must call stop.
func (p *Peers) startMonitor(
	ctx context.Context, latency *hedge.Estimator, src source, req chunk.Request,
) (context.Context, *monitor) {
	ctx, cancel := context.WithCancelCause(ctx)
	now := time.Now()
	m := &monitor{p: p, latency: latency, src: src, req: req, member: p.health.Member(src.ID),
		start: now, lastStep: now, cancel: cancel}
	m.wg.Go(func() {
		if err := m.run(ctx); err != nil {
			p.stats.Stragglers.Add(1)
			cancel(err)
		}
	})
	return ctx, m
}

func (m *monitor) stop() {
	m.cancel(nil)
	m.wg.Wait()
}

// unresponsiveKey is the gRPC metadata key that corresponds to transfer.Request.Unresponsive.
const unresponsiveKey = "shardwell-unresponsive"

// monitoredCall makes a metadata RPC under the straggler rule.
func (p *Peers) monitoredCall(ctx context.Context, to source, timeout time.Duration, do call) error {
	for _, id := range p.health.Unresponsive(transfer.MaxUnresponsive) {
		ctx = metadata.AppendToOutgoingContext(ctx, unresponsiveKey, id)
	}
	ctx, m := p.startMonitor(ctx, &p.metadataLatency, to, chunk.Request{})
	defer m.stop()
	err := p.call(ctx, to.Member, timeout, do)
	if err == nil {
		m.step()
	}
	return err
}

// confirmUnresponsive is the server interceptor that matches monitoredCall.
func (s *Server) confirmUnresponsive(
	ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler,
) (any, error) {
	if s.cfg.Peers != nil {
		ids := metadata.ValueFromIncomingContext(ctx, unresponsiveKey)
		s.cfg.Peers.health.Confirm(ctx, ids[:min(len(ids), transfer.MaxUnresponsive)])
	}
	return next(ctx, req)
}

// step records the arrival of a block or a metadata response.
func (m *monitor) step() {
	now := time.Now()
	m.latency.Observe(now.Sub(m.lastStep))
	m.lastStep = now
	m.steps.Add(1)
	m.member.Heard()
}

// run returns the reason to abandon the request, or nil when ctx ends. It also forwards a promotion.
func (m *monitor) run(ctx context.Context) error {
	timer := time.NewTimer(hedge.MinDelay)
	defer timer.Stop()
	var nextProbe time.Duration // since the start; probes become rarer as the request ages
	for promoted := m.req.Promoted; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-promoted:
			promoted = nil
			if m.steps.Load() == 0 {
				// A lost promotion only delays the request.
				m.wg.Go(func() { _ = m.p.cfg.Transfer.Promote(ctx, m.src.target(), m.req) })
			}
			continue
		case <-timer.C:
		}
		if m.src.isRelay() {
			if m.bypassed() {
				return errSlowLink
			}
			m.recheckRelays(ctx)
		}
		allowed, measured := m.allowedTime()
		interval, _ := m.latency.Delay(1)
		due := max(allowed, nextProbe)
		late := time.Since(m.start) >= due
		suspect := late || min(m.member.Idle(), time.Since(m.start)) > maxQuiet
		if suspect && !m.p.health.Check(ctx, m.member, max(m.src.minTimeout(), interval)) {
			return transfer.ErrUnresponsive
		}
		if late {
			if measured && m.shouldLeave(ctx) {
				return errSlowLink
			}
			elapsed := time.Since(m.start)
			nextProbe = elapsed + max(interval, elapsed/4)
			due = nextProbe
		}
		timer.Reset(min(due-time.Since(m.start), maxQuiet))
	}
}

// standInTimeout is the shortest timeout for a member that replaces another. All who left that member
// arrive at once, so its replacement is far more likely to be busy than frozen. Leaving it as quickly
// would pass the crowd from member to member, and finally to the origin.
const standInTimeout = 4 * health.MinTimeout

func (s source) minTimeout() time.Duration {
	if s.standIn {
		return standInTimeout
	}
	return health.MinTimeout
}

func (s source) isRelay() bool { return s.upstream != "" }

// bypassed reports whether the source of a block request has proved slow as a relay.
func (m *monitor) bypassed() bool {
	table := m.p.health
	return m.req.Span.Count > 0 && table.Available(m.src.ID) && !table.Preferred(m.src.ID, health.Relay)
}

// allowedTime returns the age at which the request is late, and whether that rests on measurements.
//
// Once a broadcast waits only for a straggler, the median is the straggler's own. A request to a possible one is
// therefore also late if it gets less than half of an equal share of this node's link.
func (m *monitor) allowedTime() (allowed time.Duration, measured bool) {
	steps := int64(m.steps.Load()) + 1
	allowed, measured = m.latency.Delay(int(steps))
	stats := m.p.cfg.Transfer.Stats()
	peak := stats.PeakReceived.BytesPerSecond()
	if peak == 0 || !m.src.isRelay() && !m.bypassed() {
		return allowed, measured
	}
	bytes := steps * m.p.cfg.Geometry.BlockBytes * stats.FetchesInUse.Load()
	atEqualShare := time.Duration(float64(bytes) / float64(peak) * float64(time.Second))
	return min(allowed, max(hedge.MinDelay, hedge.Factor*atEqualShare)), measured
}

// shouldLeave reports whether to abandon a late request. Leaving an owner costs a second origin request. It
// requires that the owner has been a slow relay for a while and is still slow, and that neither the cluster nor the
// origin is in trouble.
func (m *monitor) shouldLeave(ctx context.Context) bool {
	if m.src.isRelay() {
		link := m.findSlowLink(ctx, minSampleTime)
		return link != neitherLink && m.p.bypassRelay(m.src.ID, link)
	}
	if !m.bypassed() || m.p.slowRelays.slowFor(m.src.ID) < slowOwnerTime {
		return false
	}
	if m.p.health.Busy() || m.p.originDegraded(objstore.BucketOf(m.req.Object)) {
		return false
	}
	return m.p.slowRate() > 0 && m.findSlowLink(ctx, 0) != neitherLink
}

// A linkSample holds the counters at both ends of a request.
type linkSample struct {
	at       time.Time
	source   transfer.Progress
	received int64 // bytes, by this node
}

// findSlowLink returns the link of the source for which the request's blocks queue, if it has carried much less than
// this node's can since the previous sample, which must be at least minTime old.
//
// It compares whole links because single TCP streams on a congested link vary too much. The link must not have been
// fast recently either: it may be idle for lack of data or demand. A needless switch costs the upstream node a second
// upload, which starves other relays and makes them look slow in turn.
func (m *monitor) findSlowLink(ctx context.Context, minTime time.Duration) direction {
	before := m.baseline
	if time.Since(before.at) < minTime {
		return neitherLink
	}
	link, err := m.probe(ctx, m.src.Member)
	if err != nil {
		return neitherLink
	}
	m.baseline = linkSample{at: time.Now(), source: link, received: m.p.cfg.Transfer.Stats().ReceivedBytes.Load()}
	// This node's current rate is no measure once it waits for the source.
	limit := m.p.slowRate()
	if before.at.IsZero() {
		return neitherLink
	}
	limitBytes := int64(float64(limit) * time.Since(before.at).Seconds())
	sendsSlowly := link.SentBytes-before.source.SentBytes <= limitBytes && link.PeakSent <= limit
	demand := m.relativeDemand(min(before.source.Fetches, link.Fetches))
	receivedBytes := link.ReceivedBytes - before.source.ReceivedBytes
	receivesSlowly := float64(receivedBytes) <= demand*float64(limitBytes) &&
		float64(link.PeakReceived) <= demand*float64(limit)
	ownLinkIsFree := m.baseline.received-before.received <= limitBytes
	switch {
	case !sendsSlowly:
		return neitherLink
	case receivesSlowly && (m.trails(before.source) || m.trailsUpstream(ctx)):
		return downlink
	case ownLinkIsFree && m.trails(before.source): // otherwise the blocks may queue for this node's link
		return uplink
	}
	return neitherLink
}

// probe asks a member for its progress with the request. It fails once that member is unresponsive, because run
// cannot notice a freeze meanwhile.
func (m *monitor) probe(ctx context.Context, to Member) (transfer.Progress, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := backoff.Every(ctx, health.MinTimeout, func(ctx context.Context) {
		if !m.p.health.Check(ctx, m.p.health.Member(to.ID), m.src.minTimeout()) {
			cancel()
		}
	})
	defer stop()
	return m.p.cfg.Transfer.Probe(ctx, to.target(), m.req)
}

// relativeDemand compares a member's requests in progress with this node's, and returns at most 1. A member whose
// reader starts late requests only what it relays, and so receives little over a healthy link.
func (m *monitor) relativeDemand(fetches int64) float64 {
	own := m.p.cfg.Transfer.Stats().FetchesInUse.Load()
	if fetches == 0 || fetches >= own {
		return 1
	}
	return float64(fetches) / float64(own)
}

// trails reports whether the request is behind a member. A healthy one trails by two blocks: one on each hop.
func (m *monitor) trails(p transfer.Progress) bool { return p.CachedBlocks > int(m.steps.Load())+2 }

// trailsUpstream is like trails for the member that the source fetches from.
func (m *monitor) trailsUpstream(ctx context.Context) bool {
	if !m.src.isRelay() {
		return true // the origin has every block
	}
	upstream, ok := m.p.cfg.Members.Lookup(m.src.upstream)
	if !ok {
		return false
	}
	progress, err := m.probe(ctx, upstream)
	return err == nil && m.trails(progress)
}

// slowRate returns the bytes per second up to which another member's link is slow, or 0 if that is unknown.
func (p *Peers) slowRate() int64 {
	return int64(slowShare * float64(p.cfg.Transfer.Stats().PeakReceived.BytesPerSecond()))
}

const (
	// maxQuiet is the silence after which a member is checked even if its request is not late. A
	// server that is waiting sends a heartbeat every second.
	maxQuiet = 2 * time.Second
	// slowShare is the fraction of this node's throughput at which another member's link is slow.
	slowShare = 0.5
	// minSampleTime is long enough that socket buffers and whole blocks do not distort a rate.
	minSampleTime = 500 * time.Millisecond
	// slowOwnerTime outlasts a brief shortage of CPU, which also makes a member appear slow.
	slowOwnerTime = 3 * time.Second
)
