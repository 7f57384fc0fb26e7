package peer

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
)

var errSlowMember = errors.New("peer is much slower than the others")

const (
	// A node runs at most maxExaminations at once, and remembers the results for maxAcquittals suspects.
	maxExaminations = 16
	maxAcquittals   = 256
	// A node may start one examination with test data per second, in bursts of maxTestBurst. A test that needs a
	// higher rate than the node has ever received is probably futile, and may start only once per futileTestInterval.
	futileTestInterval = 30 * time.Second
	maxTestBurst       = 4
	// maxAcquittalTime bounds the time for which a member that has passed its tests is not examined again.
	maxAcquittalTime = 8 * time.Second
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

// suspects decides which members are examined, and limits the tests.
type suspects struct {
	linkTests, futileTests *rate.Limiter

	mu        sync.Mutex
	examined  map[suspectKey]*examination
	acquitted *simplelru.LRU[suspectKey, acquittal]
	linkRate  float64 // the most blocks per second that this node has received in a test
}

// A suspectKey identifies a member in one role. If both flags are false, the role is owner of blocks.
type suspectKey struct {
	id              string
	lookup, relayed bool
}

// An acquittal records that a suspect has passed its tests.
type acquittal struct {
	count int           // consecutive acquittals
	until time.Time     // end of the pause before the next examination
	pace  time.Duration // the pause ends early if the member becomes much slower than this
}

func newSuspects() *suspects {
	acquitted, _ := simplelru.NewLRU[suspectKey, acquittal](maxAcquittals, nil) // the size is positive
	return &suspects{
		linkTests:   rate.NewLimiter(1, maxTestBurst),
		futileTests: rate.NewLimiter(rate.Every(futileTestInterval), maxTestBurst/2),
		examined:    make(map[suspectKey]*examination),
		acquitted:   acquitted,
	}
}

func (s *suspects) noteLinkRate(blocksPerSecond float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.linkRate = max(s.linkRate, blocksPerSecond)
}

// mayTest reports whether to start a test that has to reach the given rate.
func (s *suspects) mayTest(blocksPerSecond float64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if blocksPerSecond > s.linkRate {
		return s.futileTests.Allow()
	}
	return s.linkTests.Allow()
}

// isExamined reports whether a member is under examination as an owner of blocks.
func (s *suspects) isExamined(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.examined[suspectKey{id: id}] != nil
}

// begin returns a new examination for a late request, or nil if one is under way or none is due.
func (s *suspects) begin(key suspectKey, late *monitor) *examination {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.examined[key]; e != nil {
		// Cached blocks come first, or a tenant with a slow origin could hide a slow disk.
		if current := e.late.Load(); current.ended.Load() || late.isCached() && !current.isCached() {
			e.late.Store(late)
		}
		return nil
	}
	last, _ := s.acquitted.Get(key)
	paused := time.Now().Before(last.until) && late.compare().Own < health.SuspectFactor*last.pace
	if paused || len(s.examined) == maxExaminations {
		return nil
	}
	e := &examination{p: late.p, suspect: late.src.Member}
	if time.Since(last.until) < maxAcquittalTime {
		e.attempt = last.count
	}
	e.late.Store(late)
	s.examined[key] = e
	return e
}

// end removes an examination. If it ran tests, the member is not examined again for a while. This pause doubles each
// time, because the only owner of a file is always a suspect.
func (s *suspects) end(key suspectKey, e *examination) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.examined, key)
	if e.tested {
		pause := backoff.Exponential(paceInterval, maxAcquittalTime, e.attempt)
		pace := e.late.Load().compare().Own
		s.acquitted.Add(key, acquittal{count: e.attempt + 1, until: time.Now().Add(pause), pace: pace})
	}
}

// examine starts a background examination of the member that serves a late request, and excludes it if it is slow.
func (p *Peers) examine(late *monitor) {
	// Background work may be waiting behind other requests, and another zone behind the link to it.
	self, _ := p.cfg.Members.Lookup(p.cfg.Self)
	if late.req.Priority > chunk.Readahead || late.src.Zone != self.Zone {
		return
	}
	if p.health.SlowerThan(roundTime / 2) { // the cluster is overloaded, and tests would only add load
		return
	}
	key := suspectKey{id: late.src.ID, lookup: late.isLookup(), relayed: late.src.isRelay()}
	e := p.suspects.begin(key, late)
	if e == nil {
		return
	}
	p.health.Go(func(ctx context.Context) {
		defer p.suspects.end(key, e)
		found := e.run(ctx)
		if found != nil && p.health.Slow.Exclude(found) {
			p.cfg.Logger.Warn("excluding a slow member", "peer", key.id, "address", e.suspect.Addr,
				"cause", found.Cause, "factor", found.Factor)
		}
	})
}

// slowOwner returns the exclusion that keeps a member from serving req as an owner, or nil. It returns nil while the
// origin is degraded, because a successor could not download what the member has cached.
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
func lookupIn(b objstore.Bucket, who chunk.Identity) chunk.Request {
	return chunk.Request{Object: chunk.Object{Origin: b.Origin, Bucket: b.Name}, Access: chunk.Access{Identity: who}}
}

// FetchFromSlow is a last resort for blocks that the origin has failed to send. It requests cached copies from the
// members that [Peers.Fetch] avoids as slow. It returns [chunk.ErrNotCached] if some blocks are still missing.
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
