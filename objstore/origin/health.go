package origin

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
)

const (
	// unreachableAfter is how long requests must get no response before the origin is probed. It
	// outlasts the connection resets of a restarting load balancer. It also bounds that probe.
	unreachableAfter = 3 * time.Second
	// probeInterval is the time between probes of an unreachable origin.
	probeInterval = 2 * time.Second
	// recoveryPeriod gives the other nodes two probe intervals to notice that an origin is back.
	recoveryPeriod = 5 * time.Second
)

// Health tracks which configured origins this node can reach, so that peers can fetch in its place.
//
// An origin is unreachable when requests have got no response for a few seconds and an anonymous
// probe gets none either. Any HTTP status counts as a response. A failing key, credential source or
// tenant therefore never affects other readers. Health is safe for concurrent use.
type Health struct {
	log      *slog.Logger
	hasPeers func() bool // may be nil
	probe    func(context.Context, objstore.Bucket) error

	mu     sync.Mutex
	states map[string]*healthState // by endpoint; the keys are fixed
}

type healthState struct {
	bucket       objstore.Bucket // to probe
	failingSince time.Time       // zero after any response
	probing      bool
	unreachable  bool
	recoveredAt  time.Time
}

// Unreachable reports whether origin is unreachable from this node. It is false on a node without peers.
func (h *Health) Unreachable(origin string) bool {
	return h.state(origin).unreachable && h.hasPeers != nil && h.hasPeers()
}

// Degraded reports whether origin is unreachable or has only just recovered. It is false on a node
// without peers.
func (h *Health) Degraded(origin string) bool {
	s := h.state(origin)
	return (s.unreachable || time.Since(s.recoveredAt) < recoveryPeriod) && h.hasPeers != nil && h.hasPeers()
}

func (h *Health) state(origin string) healthState {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s := h.states[objstore.Endpoint(origin)]; s != nil {
		return *s
	}
	return healthState{}
}

// responded reports whether a request that ended with err got a response.
func responded(err error) bool {
	var status *s3.ResponseError
	class := objstore.ClassOf(err)
	return class != objstore.ClassTransient && class != objstore.ClassCanceled || errors.As(err, &status)
}

// observe records the outcome of a request that began at start. It may block for one probe.
func (h *Health) observe(ctx context.Context, b objstore.Bucket, start time.Time, err error) {
	s := h.states[objstore.Endpoint(b.Origin)]
	if s == nil || ctx.Err() != nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if responded(err) {
		h.markReachable(s)
		return
	}
	if s.failingSince.IsZero() {
		s.bucket, s.failingSince = b, start
	}
	if !s.unreachable && !s.probing && time.Since(s.failingSince) >= unreachableAfter {
		h.check(ctx, s, unreachableAfter)
	}
}

// check probes the origin and updates s. The caller holds h.mu, which check releases meanwhile.
func (h *Health) check(ctx context.Context, s *healthState, timeout time.Duration) {
	probeCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	b := s.bucket
	s.probing = true
	h.mu.Unlock()
	err := h.probe(probeCtx, b)
	h.mu.Lock()
	s.probing = false
	switch {
	case responded(err):
		h.markReachable(s)
	case ctx.Err() == nil && !s.unreachable && !s.failingSince.IsZero():
		s.unreachable = true
		h.log.Warn("origin unreachable from this node", "origin", objstore.Endpoint(b.Origin), "error", err)
	}
}

// markReachable records a response. The caller holds h.mu.
func (h *Health) markReachable(s *healthState) {
	if s.unreachable {
		s.recoveredAt = time.Now()
		h.log.Info("origin reachable again", "origin", objstore.Endpoint(s.bucket.Origin))
	}
	s.unreachable, s.failingSince = false, time.Time{}
}

// run probes unreachable origins until ctx is done.
func (h *Health) run(ctx context.Context) error {
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
		h.mu.Lock()
		for _, s := range h.states {
			if s.unreachable {
				h.check(ctx, s, probeTimeout)
			}
		}
		h.mu.Unlock()
	}
}

// monitored is a store that reports the outcome of each request to a Health.
type monitored struct {
	objstore.Store
	health *Health
	bucket objstore.Bucket
}

func (m monitored) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	start := time.Now()
	body, err := m.Store.Get(ctx, key, etag, off, n)
	m.health.observe(ctx, m.bucket, start, err)
	return body, err
}

func (m monitored) Head(ctx context.Context, key string) (objstore.Info, error) {
	start := time.Now()
	info, err := m.Store.Head(ctx, key)
	m.health.observe(ctx, m.bucket, start, err)
	return info, err
}

func (m monitored) List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	start := time.Now()
	page, err := m.Store.List(ctx, req)
	m.health.observe(ctx, m.bucket, start, err)
	return page, err
}
