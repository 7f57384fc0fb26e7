package peer

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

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

	slow        bool               // the member has been bypassed as a relay during this request
	baseline    *transfer.Progress // of the relay, when the request was first late
	ownBaseline int64              // bytes that this node had received by then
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
		allowed, measured := m.latency.Delay(int(m.steps.Load()) + 1)
		m.slow = m.slow || m.p.health.Available(m.src.ID) && !m.p.health.Preferred(m.src.ID, health.Relay)
		if m.slow {
			allowed /= hedge.Factor // late as soon as it exceeds the median
		}
		interval, _ := m.latency.Delay(1)
		due := max(allowed, nextProbe)
		late := time.Since(m.start) >= due
		suspect := late || min(m.member.Idle(), time.Since(m.start)) > maxQuiet
		if suspect && !m.p.health.Check(ctx, m.member, max(m.src.minTimeout(), interval)) {
			return transfer.ErrUnresponsive
		}
		if late {
			if measured && (m.knownSlow() || m.relayIsSlow(ctx)) {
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

// knownSlow reports whether to abandon a late block request to a member that has proved slow as a
// relay. Leaving an owner costs a second origin request, so it requires a working origin, a longer
// wait, and that most of the response is still missing.
func (m *monitor) knownSlow() bool {
	isOwner := m.src.upstream == ""
	if isOwner && (time.Since(m.start) < slowOwnerWait || 2*uint32(m.steps.Load()) >= m.req.Span.Count) {
		return false
	}
	return m.req.Span.Count > 0 && m.slow &&
		time.Since(m.start) >= health.MinTimeout && !m.p.originDegraded(objstore.BucketOf(m.req.Object))
}

// relayIsSlow reports whether the source is a relay that has a backlog for this request although its
// link carries much less than this node's. It compares whole links because single TCP streams on a
// congested link vary too much. The link must not have been fast recently either: it may be idle for lack
// of data or demand. A needless switch costs the upstream node a second upload, which starves other
// relays and makes them look slow in turn.
func (m *monitor) relayIsSlow(ctx context.Context) bool {
	client := m.p.cfg.Transfer
	upstream, ok := m.p.cfg.Members.Lookup(m.src.upstream)
	if !ok {
		return false
	}
	relay, err := client.Probe(ctx, m.src.target(), m.req)
	if err != nil {
		return false
	}
	own := client.Stats().ReceivedBytes.Load()
	if m.baseline == nil {
		m.baseline = &relay
		m.ownBaseline = own
		return false
	}
	ownPeak := client.Stats().PeakReceived.BytesPerSecond()
	slow := func(bytes, peak int64) bool {
		return bytes*hedge.Factor <= own-m.ownBaseline && peak*hedge.Factor <= ownPeak
	}
	// A healthy relay trails by two blocks: one inbound and one outbound.
	backlog := func(p transfer.Progress) bool { return p.CachedBlocks > int(m.steps.Load())+2 }
	if !slow(relay.SentBytes-m.baseline.SentBytes, relay.PeakSent) {
		return false
	}
	if !backlog(relay) {
		if !slow(relay.ReceivedBytes-m.baseline.ReceivedBytes, relay.PeakReceived) {
			return false
		}
		if source, err := client.Probe(ctx, upstream.target(), m.req); err != nil || !backlog(source) {
			return false
		}
	}
	return m.p.bypassRelay(m.src.ID)
}

const (
	// maxQuiet is the silence after which a member is checked even if its request is not late. A
	// server that is waiting sends a heartbeat every second.
	maxQuiet = 2 * time.Second
	// slowOwnerWait outlasts a brief shortage of CPU, which also makes a member appear slow.
	slowOwnerWait = 3 * time.Second
	// maxSlowRelays is a quarter of a full relay group. If more relays appear slow, this node or the
	// network is the likelier cause, and bypassing them would overload the rest.
	maxSlowRelays = 8
)

// bypassRelay stops using a member as a relay unless too many others are bypassed, and reports
// whether it did.
func (p *Peers) bypassRelay(id string) bool {
	p.bypassMu.Lock()
	defer p.bypassMu.Unlock()
	others := slices.DeleteFunc(p.health.Bypassed(health.Relay), func(other string) bool { return other == id })
	if len(others) >= min(maxSlowRelays, (p.cfg.Members.ZoneSize(p.cfg.Self)+3)/4) {
		return false
	}
	p.health.Bypass(id, health.Relay)
	return true
}
