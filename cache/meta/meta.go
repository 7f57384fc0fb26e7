// Package meta caches HEAD responses and LIST pages for all users of a node.
//
// Each caller states the maximum age it accepts. Concurrent requests share one fetch, and with [Config.Peers] they do
// so across the cluster. "Not found" responses are cached too, and "access denied" responses are cached for a short
// time. A response is visible only to the identity that fetched it.
//
// While the origin is down, callers that set [objstore.Query.AllowStale] are served from
// expired responses, which persist across restarts, and from the manifests of pinned datasets.
package meta

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
)

// Defaults for [Config].
const (
	DefaultMemoryBytes = 64 << 20 // about two million listed keys
	DefaultTimeout     = 60 * time.Second
)

// denialTTL is how long a denial is cached. It limits both the request rate of a retry loop and the
// delay before a new permission takes effect.
const denialTTL = 5 * time.Second

// Config configures a [Cache]. Only Origins is required.
type Config struct {
	Origins objstore.Origins
	// Peers forwards a request to the node that owns it. It returns [chunk.ErrNotCached] if this node should query the
	// origin itself.
	Peers objstore.MetadataSource

	// OriginState tells whether a bucket's origin is down. If it is nil, origins are never considered down.
	OriginState func(objstore.Bucket) objstore.OriginState
	// MaxStale is the maximum age of a response that is served during an outage. It does not apply to requests that the
	// manifest of a pinned dataset can answer.
	MaxStale time.Duration
	// OutageAuthTTL applies instead of MaxStale to buckets whose cached data is shared between tenants (see
	// [objstore.Bucket.IsShared]). For such a bucket, a cached response also authorizes reads. OutageAuthTTL thus
	// limits how long an identity keeps its access during an outage.
	OutageAuthTTL time.Duration

	// Replaced is called with the old versions when a new origin response shows that objects were overwritten or
	// deleted. The cache can detect this only while the previous response is in memory. Replaced must not block.
	Replaced func(b objstore.Bucket, old []objstore.Info)

	// Pinned returns the manifests of a bucket's pinned datasets. The manifests must have been listed with the node's
	// identity. They are used only to answer requests with that identity.
	Pinned func(context.Context, objstore.Bucket) []*manifest.Reader
	// State, if not nil, keeps up to StateBytes of responses across restarts. Only responses to the node's own identity
	// are saved.
	State      StateStore
	StateBytes int64

	MemoryBytes int64         // limit for cached responses
	Timeout     time.Duration // per call, including retries
	Logger      *slog.Logger
}

// ErrClosed is returned by a closed Cache.
var ErrClosed = errors.New("metadata cache is closed")

// A Cache implements [objstore.MetadataSource]. It is safe for concurrent use.
type Cache struct {
	cfg      Config
	store    store
	dirty    atomic.Bool // the store changed since the last save
	fallback *fallback
	stale    staleVersions

	// Cluster flights are keyed by hop count as well, so that a forwarding loop cannot deadlock.
	cluster, origin *flights

	mu            sync.Mutex
	invalidations []invalidation // those that a running fetch may predate, oldest first
}

var _ objstore.MetadataSource = (*Cache)(nil)

// New returns a Cache. The caller must close it. It fails if Origins is nil. A saved cache that
// cannot be loaded is not an error.
func New(cfg Config) (*Cache, error) {
	if cfg.Origins == nil {
		return nil, errors.New("metadata cache: Origins is required")
	}
	if cfg.MemoryBytes <= 0 {
		cfg.MemoryBytes = DefaultMemoryBytes
	}
	if cfg.Timeout <= 0 {
		cfg.Timeout = DefaultTimeout
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.OriginState == nil {
		cfg.OriginState = func(objstore.Bucket) objstore.OriginState { return objstore.NeverDown{} }
	}
	c := &Cache{cfg: cfg, cluster: newFlights(cfg.Timeout), origin: newFlights(cfg.Timeout)}
	if err := c.store.open(cfg.MemoryBytes); err != nil {
		return nil, fmt.Errorf("metadata cache: %w", err)
	}
	c.fallback = newFallback(&c.store, cfg)
	c.load()
	return c, nil
}

// Run saves the cache periodically, and a last time when ctx is done.
func (c *Cache) Run(ctx context.Context) {
	for backoff.Sleep(ctx, saveInterval) == nil {
		c.save()
	}
	c.save()
}

// Close cancels all fetches, whose callers get [ErrClosed], and waits for them.
func (c *Cache) Close() {
	c.cluster.close()
	c.origin.close()
	c.store.close()
}

// Head implements [objstore.MetadataSource].
func (c *Cache) Head(
	ctx context.Context, a chunk.Access, q objstore.Query, key string,
) (objstore.Info, time.Duration, error) {
	resp, age, err := c.get(ctx, a, q, request{bucket: q.Bucket, identity: a.Identity, name: key})
	switch {
	case err != nil:
		return objstore.Info{}, age, err
	case resp.denied != nil:
		return objstore.Info{}, age, resp.denied
	case resp.missing:
		return objstore.Info{}, age, fmt.Errorf("head %q: %w", key, objstore.ErrNotExist)
	}
	return resp.info, age, nil
}

// List implements [objstore.MetadataSource].
func (c *Cache) List(
	ctx context.Context, a chunk.Access, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	resp, age, err := c.get(ctx, a, q,
		request{bucket: q.Bucket, identity: a.Identity, name: req.Prefix, list: true, req: req})
	switch {
	case err != nil:
		return objstore.Page{}, age, err
	case resp.denied != nil:
		return objstore.Page{}, age, resp.denied
	}
	page, err := decodePage(resp.page)
	if err != nil {
		return objstore.Page{}, age, fmt.Errorf("list %q: %w", req.Prefix, err)
	}
	page.Clock = resp.clock
	if isWholeTree := req == (objstore.ListRequest{Prefix: req.Prefix}) && page.Next == ""; q.KeepsDirs && isWholeTree {
		c.putDirs(resp, page)
	}
	return page, age, nil
}

// get returns a response and its age.
func (c *Cache) get(
	ctx context.Context, a chunk.Access, q objstore.Query, r request,
) (*response, time.Duration, error) {
	start := time.Now()
	notBefore := start.Add(-max(0, q.MaxAge))
	if t := c.invalidatedAt(r); t.After(notBefore) {
		notBefore = t
	}
	fetch := func(ctx context.Context) (*response, error) {
		resp, err := c.fetch(ctx, a, q, r, notBefore)
		if err != nil {
			return nil, err
		}
		if at := c.stale.since(resp); !at.IsZero() { // the owner may not know yet
			return c.fetch(ctx, a, q, r, at.Add(1))
		}
		return resp, nil
	}
	var err error
	resp := c.store.get(r)
	if resp.satisfies(notBefore, start) && resp.provisional && q.MaxAge > 0 {
		notBefore = resp.fetched.Add(1)
	}
	switch {
	case q.MaxAge > 0 && resp.satisfies(notBefore, start) && c.stale.since(resp).IsZero():
		// Cache hit.
	case q.AllowStale:
		resp, err = c.fetchOrFallBack(ctx, r, fetch)
	default:
		resp, err = fetch(ctx)
	}
	if err != nil {
		return nil, 0, err
	}
	return resp, time.Since(resp.fetched), nil
}

// fetch returns a response fetched at notBefore or later.
func (c *Cache) fetch(
	ctx context.Context, a chunk.Access, q objstore.Query, r request, notBefore time.Time,
) (*response, error) {
	key := r.key()
	if c.cfg.Peers == nil || q.Direct {
		return c.wait(ctx, c.origin, key, notBefore, c.fromOrigin(r, a, q))
	}
	return c.wait(
		ctx,
		c.cluster,
		fmt.Sprintf("%d %s", q.Hops, key),
		notBefore,
		func(ctx context.Context, notBefore time.Time, s *progress) (*response, error) {
			return c.fetchCluster(ctx, notBefore, a, q, r, s)
		},
	)
}

// wait joins a flight. It retries if a shared flight fails before this caller's deadline.
func (c *Cache) wait(
	parent context.Context, fl *flights, name string, notBefore time.Time, fn fetchFunc,
) (*response, error) {
	ctx, cancel := context.WithTimeout(parent, c.cfg.Timeout)
	defer cancel()
	end, _ := ctx.Deadline()
	for {
		resp, shared, err := fl.do(ctx, name, notBefore, fn)
		isFinal := err == nil || !shared || objstore.IsPermanent(err) || errors.Is(err, ErrClosed)
		if isFinal || time.Until(end) < minRetryTime || backoff.Sleep(ctx, firstPause) != nil {
			return resp, err
		}
	}
}

// Invalidate discards all responses that r selects, including responses that are still in flight. It applies to every
// bucket that matches according to [objstore.Bucket.SameName]. It returns the number of cached responses that it
// discarded.
func (c *Cache) Invalidate(r objstore.Refresh) int {
	now := time.Now()
	c.mu.Lock()
	c.invalidations = append(c.recentInvalidations(now), invalidation{Refresh: r, at: now})
	if len(c.invalidations) > maxInvalidations { // collapse into one that covers everything
		c.invalidations = append(c.invalidations[:0], invalidation{all: true, at: now})
	}
	c.mu.Unlock()
	f := invalidation{Refresh: r}
	dropped := c.store.invalidate(func(resp *response) bool { return f.covers(resp.request) })
	c.fallback.reset()
	c.dirty.Store(true)
	return dropped
}

// maxInvalidations limits Cache.invalidations.
const maxInvalidations = 256

// An invalidation records a call to Invalidate.
type invalidation struct {
	objstore.Refresh
	at  time.Time
	all bool
}

// covers reports whether the response to a request can include a key under the prefix.
func (f invalidation) covers(r request) bool {
	if f.all {
		return true
	}
	if f.SparesNode && r.identity == chunk.NodeIdentity {
		return false
	}
	return f.Bucket.SameName(r.bucket) &&
		(strings.HasPrefix(r.name, f.Prefix) || (r.list && strings.HasPrefix(f.Prefix, r.name)))
}

// invalidatedAt returns the earliest fetch time that is still valid for a request.
func (c *Cache) invalidatedAt(r request) (t time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, f := range c.invalidations {
		if f.covers(r) {
			t = f.at.Add(1)
		}
	}
	return t
}

// recentInvalidations drops the invalidations that no running fetch can predate. c.mu must be held.
func (c *Cache) recentInvalidations(now time.Time) []invalidation {
	i := 0
	for i < len(c.invalidations) && now.Sub(c.invalidations[i].at) > 2*c.cfg.Timeout {
		i++
	}
	return append(c.invalidations[:0], c.invalidations[i:]...)
}

// put caches a response unless it was invalidated in flight.
func (c *Cache) put(resp *response) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, f := range c.invalidations {
		if f.covers(resp.request) && !resp.fetched.After(f.at) {
			return
		}
	}
	c.store.set(resp)
	c.dirty.Store(true)
}

// fetchCluster queries the owner, or the origin if this node is the owner. It retries transient
// errors until ctx is done.
func (c *Cache) fetchCluster(
	ctx context.Context, notBefore time.Time, a chunk.Access, q objstore.Query, r request, s *progress,
) (*response, error) {
	for failures := 0; ; failures++ {
		resp, err := c.fetchPeers(ctx, notBefore, a, q, r)
		switch {
		case err == nil:
			c.put(resp)
			return resp, nil
		case errors.Is(err, chunk.ErrNotCached):
			s.atOrigin.Store(true)
			resp, _, err = c.origin.do(ctx, r.key(), notBefore, c.fromOrigin(r, a, q))
			if err == nil || errors.Is(err, ErrClosed) {
				return resp, err
			}
			if ctx.Err() == nil {
				s.atOrigin.Store(false)
			}
		}
		if objstore.IsPermanent(err) && !isContextError(err) {
			return nil, err
		}
		if ctx.Err() == nil {
			s.last.Store(&err)
		}
		end, _ := ctx.Deadline()
		if errors.Is(err, objstore.ErrUnavailable) && time.Until(end) < minRetryTime {
			return nil, s.timeoutError()
		}
		if backoff.Sleep(ctx, backoff.Exponential(firstPause, maxPause, failures)) != nil {
			return nil, s.timeoutError()
		}
	}
}

// Retry delays double from firstPause to maxPause. A retry needs minRetryTime before the deadline.
const (
	firstPause   = 50 * time.Millisecond
	maxPause     = 2 * time.Second
	minRetryTime = time.Second
)

func isContextError(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

func (c *Cache) fetchPeers(
	ctx context.Context, notBefore time.Time, a chunk.Access, q objstore.Query, r request,
) (*response, error) {
	start := time.Now()
	isUncached := q.MaxAge == 0
	q.MaxAge = start.Sub(notBefore)
	if isUncached {
		q.MaxAge = 0
	} else if q.MaxAge < time.Millisecond {
		q.MaxAge = time.Nanosecond // as fresh as zero, but the owner may reuse the response
	}
	q.AllowStale = false
	var age time.Duration
	var err error
	resp := &response{request: r, provisional: isUncached}
	if r.list {
		var page objstore.Page
		page, age, err = c.cfg.Peers.List(ctx, a, q, r.req)
		resp.page = encodePage(page)
		resp.clock = page.Clock
	} else {
		resp.info, age, err = c.cfg.Peers.Head(ctx, a, q, r.name)
		if errors.Is(err, objstore.ErrNotExist) {
			resp.missing, err = true, nil
		}
	}
	// The peer measured the age during the call, so start-age is a lower bound. So is notBefore if
	// the peer honored MaxAge.
	resp.fetched = start.Add(-age)
	if resp.fetched.Before(notBefore) && age <= time.Since(notBefore) {
		resp.fetched = notBefore
	}
	if errors.Is(err, objstore.ErrPermission) {
		return denial(r, resp.fetched, err, c.store.last(r)), nil
	}
	return resp, err
}

// fromOrigin returns a fetchFunc that queries the origin. Callers that share it have the same
// identity.
func (c *Cache) fromOrigin(r request, as chunk.Access, q objstore.Query) fetchFunc {
	return func(ctx context.Context, notBefore time.Time, s *progress) (*response, error) {
		if resp := c.store.get(r); resp.satisfies(notBefore, time.Now()) {
			return resp, nil // cached in the meantime
		}
		s.atOrigin.Store(true)
		resp, err := c.fetchOrigin(ctx, r, as, q)
		if err == nil {
			q.CountRequests(1)
		}
		if err != nil && ctx.Err() != nil {
			err = fmt.Errorf("%s %q: %w: %v", r.op(), r.name, errTimeout,
				err) // %v hides the context error from other callers
		}
		return resp, objstore.Unavailable(err)
	}
}

func (c *Cache) fetchOrigin(ctx context.Context, r request, as chunk.Access, q objstore.Query) (*response, error) {
	resp := &response{request: r, fetched: time.Now(), provisional: q.MaxAge == 0}
	store, err := c.cfg.Origins.Open(ctx, r.bucket, as)
	// A peer's tenant that cannot presign is refused with every request, and then asks the origin itself.
	isRoutine := errors.Is(err, objstore.ErrCredentials) && as.Identity != chunk.NodeIdentity
	switch {
	case err != nil:
	case r.list:
		var page objstore.Page
		page, err = store.List(ctx, r.req)
		resp.page = encodePage(page)
		resp.clock = page.Clock
	default:
		resp.info, err = store.Head(ctx, r.name)
		if errors.Is(err, objstore.ErrNotExist) {
			resp.missing, err = true, nil
		}
	}
	if err != nil {
		if !isRoutine {
			c.cfg.Logger.Warn("metadata request failed", "op", r.op(), "bucket", r.bucket.Name, "name", r.name,
				"error", err)
		}
		if errors.Is(err, objstore.ErrCredentials) && !errors.Is(err, objstore.ErrNoVerdict) &&
			as.Presigned.Secret() == "" {
			c.store.drop(r) // an outage must not undo the rejection
		}
		if !errors.Is(err, objstore.ErrPermission) {
			return nil, err
		}
		resp = denial(r, resp.fetched, err, c.store.last(r))
		c.put(resp)
		return resp, nil
	}
	c.compare(resp)
	c.put(resp)
	return resp, nil
}
