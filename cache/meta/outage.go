package meta

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// outageThreshold is how long a caller that allows stale metadata waits before Config.Down is consulted.
const outageThreshold = objstore.OverdueAfter

// outages holds the buckets that were found down during a fetch, the probe. While the probe
// is pending, other callers fall back without waiting.
type outages struct{ probes sync.Map }

type outageKey struct {
	bucket   objstore.Bucket
	identity chunk.Identity
}

func (o *outages) active(r request) bool {
	_, ok := o.probes.Load(outageKey{r.bucket, r.identity})
	return ok
}

// begin records an outage that lasts until probe is done. It returns false if one is active.
func (o *outages) begin(probe context.Context, r request) bool {
	key := outageKey{r.bucket, r.identity}
	if _, active := o.probes.LoadOrStore(key, probe); active {
		return false
	}
	context.AfterFunc(probe, func() { o.probes.CompareAndDelete(key, probe) })
	return true
}

func (o *outages) end(r request) { o.probes.Delete(outageKey{r.bucket, r.identity}) }

// fetchOrFallBack returns the result of fetch. If the origin is down or fetch fails with a
// transient error, it returns the newest older response, if any.
func (c *Cache) fetchOrFallBack(ctx context.Context, r request, fetch func(context.Context) (*response, error)) (*response, error) {
	findOld := func() *response {
		if old := c.fallback.find(ctx, r); c.stale.since(old).IsZero() {
			return old
		}
		return nil
	}
	if continued := strings.HasPrefix(r.req.Token, fallbackToken); continued || c.outages.active(r) {
		if old := findOld(); old != nil {
			return old, nil
		} else if continued {
			return nil, fmt.Errorf("list %q: cached listing was removed: %w", r.name, objstore.ErrUnavailable)
		}
	}
	var (
		resp *response
		err  error
	)
	done := make(chan struct{})
	fetchCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	go func() { // ends after Config.Timeout or Close
		defer cancel()
		defer close(done)
		resp, err = fetch(fetchCtx)
	}()
	isDown := objstore.OutageProbe(func(ctx context.Context) bool {
		return c.cfg.Down != nil && c.cfg.Down(ctx, r.bucket, r.identity)
	})
	down, stop := isDown.Watch(ctx)
	defer stop()
	for {
		select {
		case <-done:
			if err != nil && !objstore.IsPermanent(err) {
				if old := findOld(); old != nil {
					return old, nil
				}
			}
			return resp, err
		case <-down:
			down = nil
			if old := findOld(); old != nil {
				if !c.outages.begin(fetchCtx, r) {
					cancel()
				}
				return old, nil
			}
		case <-ctx.Done():
			cancel()
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return nil, objstore.Unavailable(errTimeout)
			}
			return nil, ctx.Err()
		}
	}
}
