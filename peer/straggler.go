package peer

import (
	"context"
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/hedge"
	"github.com/shardwell/shardwell/peer/transfer"
)

var errSlowRelay = errors.New("relay is slower than its source")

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
	member  *memberActivity
	stop    func() // ends the monitor and waits for it

	start    time.Time
	lastStep time.Time    // used only by the requesting goroutine
	steps    atomic.Int32 // blocks or responses received
}

// startMonitor returns the context for a request to src and its monitor. The caller must call stop.
func (p *Peers) startMonitor(ctx context.Context, latency *hedge.Estimator, src source, req chunk.Request) (context.Context, *monitor) {
	ctx, cancel := context.WithCancelCause(ctx)
	now, done := time.Now(), make(chan struct{})
	m := &monitor{p: p, latency: latency, src: src, req: req, member: p.liveness.member(src.ID),
		start: now, lastStep: now, stop: func() { cancel(nil); <-done }}
	go func() {
		defer close(done)
		if err := m.run(ctx); err != nil {
			p.stats.Stragglers.Add(1)
			cancel(err)
		}
	}()
	return ctx, m
}

// unresponsiveKey is the gRPC metadata key that corresponds to transfer.Request.Unresponsive.
const unresponsiveKey = "shardwell-unresponsive"

// monitoredCall makes a metadata RPC under the straggler rule.
func (p *Peers) monitoredCall(ctx context.Context, to Member, timeout time.Duration, do call) error {
	for _, id := range p.liveness.unresponsiveMembers() {
		ctx = metadata.AppendToOutgoingContext(ctx, unresponsiveKey, id)
	}
	ctx, m := p.startMonitor(ctx, &p.metadataLatency, source{Member: to}, chunk.Request{})
	defer m.stop()
	err := p.call(ctx, to, timeout, do)
	if err == nil {
		m.step()
	}
	return err
}

// confirmUnresponsive is the server interceptor that matches monitoredCall.
func (s *Server) confirmUnresponsive(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if s.cfg.Peers != nil {
		ids := metadata.ValueFromIncomingContext(ctx, unresponsiveKey)
		s.cfg.Peers.liveness.confirm(ctx, ids[:min(len(ids), transfer.MaxUnresponsive)])
	}
	return next(ctx, req)
}

// step records the arrival of a block or a metadata response.
func (m *monitor) step() {
	now := time.Now()
	m.latency.Observe(now.Sub(m.lastStep))
	m.lastStep = now
	m.steps.Add(1)
	m.member.markActive()
}

// run returns the reason to abandon the request, or nil when ctx ends. It also forwards a promotion.
func (m *monitor) run(ctx context.Context) error {
	timer := time.NewTimer(hedge.MinDelay)
	defer timer.Stop()
	for promoted := m.req.Promoted; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-promoted:
			promoted = nil
			if m.steps.Load() == 0 {
				// A lost promotion only delays the request.
				_ = m.p.cfg.Transfer.Promote(ctx, m.src.target(), m.req)
			}
			continue
		case <-timer.C:
		}
		allowed, measured := m.latency.Delay(int(m.steps.Load()) + 1)
		if wait := allowed - time.Since(m.start); wait > 0 {
			timer.Reset(wait)
			continue
		}
		interval, _ := m.latency.Delay(1)
		if !m.p.liveness.check(ctx, m.src.ID, max(probeTimeout, interval)) {
			return transfer.ErrSlow
		}
		if measured && m.relayIsSlow(ctx) {
			return errSlowRelay
		}
		timer.Reset(max(interval, time.Since(m.start)/2) / 2)
	}
}

// relayIsSlow reports whether the source is a relay that has delivered only a fraction of the blocks
// available to it. A healthy relay trails by two blocks: one inbound and one outbound.
func (m *monitor) relayIsSlow(ctx context.Context) bool {
	upstream, ok := m.p.cfg.Members.Lookup(m.src.upstream)
	if !ok {
		return false
	}
	cached, err := m.p.cfg.Transfer.CachedBlocks(ctx, upstream.target(), m.req)
	return err == nil && cached > hedge.Factor*int(m.steps.Load())+2 &&
		m.p.slowRelays.add(m.src.ID, len(m.p.cfg.Members.All()))
}

const (
	// slowRelayTTL is how long a slow relay is bypassed before it is tried again.
	slowRelayTTL = 30 * time.Second
	// maxSlowRelays is a quarter of a full relay group. If more relays appear slow, this node or the
	// network is the likelier cause, and bypassing them would overload the rest.
	maxSlowRelays = 8
)

// slowRelays is the set of members that this node does not use as relays. The zero value is empty.
type slowRelays struct {
	mu    sync.Mutex
	until map[string]time.Time
}

func (s *slowRelays) contains(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	until, ok := s.until[id]
	return ok && time.Now().Before(until)
}

// add adds id unless the set is full, and reports whether the set contains it.
func (s *slowRelays) add(id string, clusterSize int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(s.until, func(other string, until time.Time) bool { return other == id || now.After(until) })
	if len(s.until) >= min(maxSlowRelays, (clusterSize+3)/4) {
		return false
	}
	if s.until == nil {
		s.until = make(map[string]time.Time)
	}
	s.until[id] = now.Add(slowRelayTTL)
	return true
}
