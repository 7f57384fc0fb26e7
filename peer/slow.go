package peer

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
)

var errSlowMember = errors.New("peer is much slower than the others")

const (
	// maxSuspects bounds the examinations of a node, including the pauses after them.
	maxSuspects = 16
	// Examinations may send test data once per second, in bursts of maxTestBurst.
	maxTestBurst = 4
	// blindInterval separates the examinations of a member that cannot be compared with any other. That is the
	// normal state while nodes read a file that has one owner.
	blindInterval = 1500 * time.Millisecond
	// Cached blocks say nothing about a member's path to the origin. They count after maxUntested, because it may
	// have all that is being read.
	maxUntested = 5 * time.Minute
)

// A kind groups the requests whose times are comparable. The bucket and the identity are set only if the time
// depends on the origin.
type kind struct {
	lookup, relayed bool
	bucket          objstore.Bucket
	identity        chunk.Identity
}

func kindOfBlocks(req chunk.Request, cached bool) kind {
	if cached {
		return kind{}
	}
	return kind{bucket: objstore.BucketOf(req.Object), identity: req.Access.Identity}
}

func scopeOf(req chunk.Request) health.Scope {
	return health.OriginScope(objstore.BucketOf(req.Object), req.Access.Identity)
}

// suspects holds the members under examination.
type suspects struct {
	tests *rate.Limiter

	mu      sync.Mutex
	current map[suspectKey]*suspect
}

type suspectKey struct {
	id   string
	kind kind
}

type suspect struct {
	lateAt atomic.Int64 // when a request was last found late, in Unix nanoseconds
}

// isLate reports whether this node is still waiting for the suspect.
func (s *suspect) isLate() bool { return time.Since(time.Unix(0, s.lateAt.Load())) < roundTime }

// examine starts to examine the member of a late request, unless that is under way.
func (p *Peers) examine(m *monitor) {
	all := &p.suspects
	key := suspectKey{id: m.src.ID, kind: m.kind()}
	all.mu.Lock()
	defer all.mu.Unlock()
	if s := all.current[key]; s != nil {
		s.lateAt.Store(time.Now().UnixNano())
		return
	}
	if len(all.current) == maxSuspects || p.health.SlowerThan(roundTime/2) { // the tests would only add load
		return
	}
	e := &examination{monitor: m, suspect: new(suspect)}
	all.current[key] = e.suspect
	p.health.Go(func(ctx context.Context) {
		next := time.Now().Add(blindInterval)
		found := e.run(ctx)
		if found != nil && p.health.Slow.Exclude(found) {
			p.cfg.Logger.Warn("excluding a slow member", "peer", key.id, "address", m.src.Addr,
				"cause", found.Cause, "factor", found.Factor)
		}
		if _, usual := m.compare(); usual == 0 {
			_ = backoff.Sleep(ctx, time.Until(next))
		}
		all.mu.Lock()
		defer all.mu.Unlock()
		delete(all.current, key)
	})
}

// slowOwner returns the exclusion that keeps a member from serving req as an owner, or nil. Nobody is excluded
// while the origin is in trouble, because a successor could not replace what the member has cached.
func (p *Peers) slowOwner(id string, req chunk.Request) *health.Exclusion {
	if p.health.Slow.Of(id) == nil || p.originDegraded(objstore.BucketOf(req.Object)) {
		return nil
	}
	return p.health.Slow.Find(id, scopeOf(req))
}

// withoutSlow removes the members that are excluded for req from owners, unless none would remain.
func (p *Peers) withoutSlow(owners []string, req chunk.Request) []string {
	isSlow := func(id string) bool { return p.slowOwner(id, req) != nil }
	if !slices.ContainsFunc(owners, func(id string) bool { return !isSlow(id) }) {
		return owners
	}
	return slices.DeleteFunc(owners, isSlow)
}

// lookupIn returns the request that stands for a lookup in a bucket. It has no blocks and is never sent.
func lookupIn(b objstore.Bucket) chunk.Request {
	return chunk.Request{
		Object: chunk.Object{Origin: b.Origin, Bucket: b.Name}, Access: chunk.Access{Identity: chunk.NoIdentity},
	}
}

// retest finds out in the background whether the excluded owner of the fetch has recovered, if that is due.
func (f *fetch) retest(e *health.Exclusion) {
	p := f.p
	m, ok := p.acquire(e.Member)
	if !ok || m.ID == p.cfg.Self || !p.health.Slow.ClaimRetest(e) {
		return
	}
	p.health.Go(func(ctx context.Context) {
		if f.hasRecovered(ctx, m, e) {
			p.health.Slow.Readmit(e)
			p.cfg.Logger.Info("a slow member has recovered", "peer", m.ID, "address", m.Addr)
		}
	})
}

// hasRecovered repeats the test that a member has failed. A disk or a path to the origin is tested with a copy of
// the fetch, because blocks from an earlier test would be in memory.
func (f *fetch) hasRecovered(ctx context.Context, m Member, e *health.Exclusion) bool {
	usual := time.Duration(max(1, e.UsualPaceNanos))
	if e.Cause == health.SlowLink {
		wanted := 1 / (suspectFactor * usual).Seconds()
		got, _ := f.p.testLink(ctx, m, wanted)
		return got >= wanted
	}
	g := f.p.cfg.Geometry
	req := f.req
	req.Span = g.ChunkSpan(req.Object.Size, g.ChunkOf(req.Span.First)) // a few blocks would show only the latency
	req.Access = f.access(ctx)
	if _, current := f.p.paces.Compare(time.Now(), kindOfBlocks(req, false), m.ID); current > 0 {
		usual = min(usual, current)
	}
	sample, hit := f.p.testBlocks(ctx, m.ID, req, roundTime+suspectFactor*usual*time.Duration(req.Span.Count))
	if hit && e.Cause == health.SlowOrigin && time.Since(time.Unix(0, e.SinceUnixNano)) < maxUntested {
		return false
	}
	return !sample.InFlight
}

// FetchFromSlow is like [Peers.Fetch] for blocks that the origin has failed to send. It asks only the members that
// Fetch avoids as slow, for the blocks that they have cached, and returns chunk.ErrNotCached if blocks remain.
func (p *Peers) FetchFromSlow(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
	f := p.newFetch(req, deliver)
	key := p.cfg.Ring.KeyOfBlocks(req.Object, req.ID, req.Span)
	for _, id := range slices.Concat(p.cfg.Ring.Owners(key, nil), f.replicas(), p.cfg.Ring.EarlierOwners(key, nil)) {
		m, ok := p.acquire(id)
		if !ok || id == p.cfg.Self || p.health.Slow.Find(id, scopeOf(req)) == nil {
			continue
		}
		// The caller's fetch is at the origin's level, so the request may not wait for any other fetch.
		if f.request(ctx, source{Member: m, level: chunk.LevelOrigin, onlyIfCached: true}) == nil {
			return nil
		}
	}
	return chunk.ErrNotCached
}
