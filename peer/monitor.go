package peer

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/shardwell/shardwell/base/hedge"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/slow"
	"github.com/shardwell/shardwell/peer/transfer"
)

var errSlowMember = errors.New("peer is much slower than the others")

// A monitor watches one block or metadata request. When the request is late, the health table checks whether the member
// is alive, and [slow.Detector] checks whether it is slow. If the member is excluded for either reason, the monitor
// cancels the request, and the caller continues with the next candidate.
//
// A late request is not simply repeated, because most are waiting for the origin. A copy would not help them
// and would add origin or uplink traffic.
type monitor struct {
	p       *Peers
	latency *hedge.Estimator
	src     source
	req     chunk.Request // see lookupIn for metadata
	member  *health.Member
	cancel  context.CancelCauseFunc
	wg      sync.WaitGroup
	starter *time.Timer // calls run; nil if that began at once

	pace *slow.Request

	start    time.Time
	lastStep time.Time // used only by the requesting goroutine
}

// startMonitor returns the context for a request to src and its monitor. The caller must call stop.
func (p *Peers) startMonitor(
	ctx context.Context, latency *hedge.Estimator, src source, req chunk.Request,
) (context.Context, *monitor) {
	ctx, cancel := context.WithCancelCause(ctx)
	now := time.Now()
	m := &monitor{p: p, latency: latency, src: src, req: req, member: p.health.Member(src.ID),
		start: now, lastStep: now, cancel: cancel}
	m.pace = p.detector.Begin(slow.Source{Member: src.target(), Upstream: src.upstream}, req)
	m.wg.Add(1)
	run := func() {
		defer m.wg.Done()
		if err := m.run(ctx); err != nil {
			p.stats.Stragglers.Add(1)
			cancel(err)
		}
	}
	if req.Promoted == nil { // most such requests end before there is anything to watch
		m.starter = time.AfterFunc(hedge.MinDelay, run)
	} else {
		go run()
	}
	return ctx, m
}

func (m *monitor) stop() {
	m.cancel(nil)
	if m.starter != nil && m.starter.Stop() {
		m.wg.Done()
	}
	m.wg.Wait()
	m.pace.End()
}

// lookupIn returns the request that stands for a lookup in a bucket. It has no blocks and is never sent.
func lookupIn(b objstore.Bucket, who chunk.Identity) chunk.Request {
	return chunk.Request{Object: chunk.Object{Origin: b.Origin, Bucket: b.Name}, Access: chunk.Access{Identity: who}}
}

// unresponsiveKey is the gRPC metadata key that corresponds to transfer.Request.Unresponsive.
const unresponsiveKey = "shardwell-unresponsive"

// monitoredCall makes a metadata RPC under a [monitor], which cancels it if the member is unresponsive or slow.
func (p *Peers) monitoredCall(ctx context.Context, to source, lookup chunk.Request, do call) error {
	for _, id := range p.health.Unresponsive(transfer.MaxUnresponsive) {
		ctx = metadata.AppendToOutgoingContext(ctx, unresponsiveKey, id)
	}
	ctx, m := p.startMonitor(ctx, &p.metadataLatency, to, lookup)
	defer m.stop()
	err := p.call(ctx, to.Member, p.cfg.CallTimeout, do)
	if err == nil {
		m.step()
	}
	return err
}

// confirmUnresponsive is a server interceptor that checks the members that monitoredCall reports as unresponsive.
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
	m.pace.Step()
	m.member.Heard()
}

// run watches the request. It returns the reason to abandon it, or nil when ctx ends. If the request is promoted to
// demand priority, run tells the member.
func (m *monitor) run(ctx context.Context) error {
	timer := time.NewTimer(hedge.MinDelay - time.Since(m.start))
	defer timer.Stop()
	var nextProbe time.Duration // since the start; probes become rarer as the request ages
	for promoted := m.req.Promoted; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-promoted:
			promoted = nil
			if m.pace.Steps() == 0 {
				// A lost promotion only delays the request.
				m.wg.Go(func() { _ = m.p.cfg.Transfer.Promote(ctx, m.src.target(), m.req) })
			}
			continue
		case <-timer.C:
		}
		if err := m.checkPace(); err != nil {
			return err
		}
		allowed, _ := m.latency.Delay(m.pace.Steps() + 1)
		interval, _ := m.latency.Delay(1)
		due := max(allowed, nextProbe)
		late := time.Since(m.start) >= due
		suspect := late || min(m.member.Idle(), time.Since(m.start)) > maxQuiet
		if suspect {
			if err := m.awaitSignOfLife(ctx, max(m.src.minTimeout(), interval)); err != nil {
				return err
			}
		}
		if late {
			elapsed := time.Since(m.start)
			nextProbe = elapsed + max(interval, elapsed/4)
			due = nextProbe
		}
		timer.Reset(min(due-time.Since(m.start), slow.CheckInterval))
	}
}

// awaitSignOfLife returns nil once the member has been heard from or ctx ends. It fails if the member is found slow or
// stays silent for too long. The timeout is at least floor.
func (m *monitor) awaitSignOfLife(ctx context.Context, floor time.Duration) error {
	for {
		_, isMember := m.p.cfg.Members.Lookup(m.src.ID)
		if !isMember && m.member.Idle() > maxQuiet { // a node that gossip has removed cannot be pinged
			return transfer.ErrUnresponsive
		}
		limited, cancel := context.WithTimeout(ctx, slow.CheckInterval)
		alive := m.p.health.Check(limited, m.member, floor)
		decided := limited.Err() == nil
		cancel()
		if !alive {
			return transfer.ErrUnresponsive
		}
		if decided || ctx.Err() != nil {
			return nil
		}
		if err := m.checkPace(); err != nil {
			return err
		}
	}
}

// standInTimeout is the shortest timeout for a member that replaces a failed one. All clients of the failed member
// arrive at once, so the replacement is far more likely to be busy than frozen. With the usual timeout, the clients
// would move on from member to member, and finally to the origin.
const standInTimeout = 4 * health.MinTimeout

func (s source) minTimeout() time.Duration {
	if s.standIn {
		return standInTimeout
	}
	return health.MinTimeout
}

func (s source) isRelay() bool { return s.upstream != "" }

// isExcluded reports whether the member has been found too slow for the request. A request for cached blocks
// continues if it is background work, or if the origin has failed to send them.
func (m *monitor) isExcluded() bool {
	if m.src.isRelay() {
		_, successor := m.p.replacedOwner(m.req)
		if m.src.ID == successor || m.p.health.Slow.Find(m.src.ID, slow.Relaying) != nil {
			return true
		}
	}
	continues := m.src.onlyIfCached && (m.req.Priority > chunk.Readahead || m.src.level == chunk.LevelOrigin)
	return !continues && m.p.slowOwner(m.src.ID, m.req) != nil
}

// checkPace returns errSlowMember if the member is excluded, and has it examined if it may be slow.
func (m *monitor) checkPace() error {
	if m.isExcluded() {
		return errSlowMember
	}
	m.pace.Check()
	return nil
}

// maxQuiet is the silence after which a member is checked even if its request is not late. A server that is waiting
// sends a heartbeat every second.
const maxQuiet = 2 * time.Second
