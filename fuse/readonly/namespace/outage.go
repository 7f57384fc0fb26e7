package namespace

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse/readonly/dirlog"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// outageThreshold is how long a revalidation may take before Config.OriginDown is consulted.
	outageThreshold = objstore.OverdueAfter
	// staleTTL is how long callers may cache an expired entry during an outage.
	staleTTL = time.Second
	// probeInterval is the minimum pause between probes. Jitter can double it.
	probeInterval = 2 * time.Second
	// probeTimeout leaves a probe time for several retries.
	probeTimeout = 10 * time.Second
	// fallbackGrace is ample for Metadata to find a stale response.
	fallbackGrace = 20 * time.Millisecond
	// maxDetached limits revalidations that continue after their caller fell
	// back. They refresh their entries if the outage is brief.
	maxDetached = 64
)

var errOriginDown = errors.New("the origin is down")

// An outage tracks whether the origin is reachable. It acts as a circuit breaker
// for revalidation: only the first callers wait for a failed origin.
type outage struct {
	src      *source
	detached chan struct{} // semaphore of maxDetached

	mu    sync.Mutex
	since time.Time     // zero while the origin is up
	down  chan struct{} // closed during an outage
}

func newOutage(src *source) *outage {
	return &outage{src: src, detached: make(chan struct{}, maxDetached), down: make(chan struct{})}
}

// IsTransient reports whether err means that the origin gave no definite response.
func IsTransient(err error) bool {
	return err != nil && !errors.Is(err, context.Canceled) && !errors.Is(err, dirlog.ErrNoMemory) &&
		(errors.Is(err, context.DeadlineExceeded) || !objstore.IsPermanent(err))
}

func (o *outage) active() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.since.IsZero()
}

// started returns a channel that is closed once an outage has begun.
func (o *outage) started() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.down
}

// begin declares an outage, which lasts until a probe gets a response.
func (o *outage) begin(cause error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.since.IsZero() || o.src.tasks.ctx.Err() != nil {
		return
	}
	o.since = time.Now()
	close(o.down)
	o.src.Stats.Outages.Add(1)
	o.src.Logger.Warn("origin unreachable; serving cached metadata", "error", cause)
	o.src.tasks.Go(func() { o.probe(o.src.tasks.ctx) })
}

func (o *outage) probe(ctx context.Context) {
	req := objstore.ListRequest{Prefix: o.src.Store.Root().Prefix, Delimiter: "/", Limit: 1}
	for ctx.Err() == nil {
		probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
		_, _, err := o.src.list(probeCtx, req, staleTTL, false) // a nonzero age lets nodes share a probe
		cancel()
		if ctx.Err() == nil && !IsTransient(err) {
			o.end()
			return
		}
		select {
		case <-time.After(probeInterval + rand.N(probeInterval)):
		case <-ctx.Done():
		}
	}
}

func (o *outage) end() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.src.Logger.Info("origin reachable again", "outage", time.Since(o.since).Round(time.Millisecond).String())
	o.since, o.down = time.Time{}, make(chan struct{})
}

// withFallback returns the result of revalidate, or stale if the origin is down.
// revalidate may still be running when withFallback returns.
func (o *outage) withFallback(ctx context.Context, stale result, revalidate func(context.Context) (result, error)) (result, error) {
	if o.active() {
		o.src.Stats.StaleResponses.Add(1)
		return stale, nil
	}
	taskCtx, cancel := context.WithTimeout(o.src.tasks.ctx, o.src.Timeout)
	var fresh result
	done := make(chan error, 1)
	o.src.tasks.Go(func() {
		defer cancel()
		done <- catchFault(func() (err error) {
			fresh, err = revalidate(taskCtx)
			return err
		})
	})
	down, stop := o.src.OriginDown.Watch(ctx)
	defer stop()
	cause := errOriginDown
	select {
	case cause = <-done:
		if !IsTransient(cause) {
			return fresh, cause
		}
	case <-down:
	case <-o.started():
	case <-ctx.Done():
		cancel()
		return result{}, ctx.Err()
	}
	select {
	case o.detached <- struct{}{}:
		context.AfterFunc(taskCtx, func() { <-o.detached })
	default:
		cancel()
	}
	o.begin(cause)
	o.src.Stats.StaleResponses.Add(1)
	return stale, nil
}

// cancelIfDown cancels an optional request with errOriginDown if the origin is, or
// turns out to be, down and the mount accepts stale metadata.
func (o *outage) cancelIfDown(ctx context.Context, cancel context.CancelCauseFunc) {
	if !o.src.query(0, true).AllowStale {
		return
	}
	o.src.tasks.Go(func() {
		down, stop := o.src.OriginDown.Watch(ctx)
		defer stop()
		select {
		case <-ctx.Done():
			return
		case <-o.started():
		case <-down:
			o.begin(errOriginDown)
		}
		time.AfterFunc(fallbackGrace, func() { cancel(errOriginDown) })
	})
}
