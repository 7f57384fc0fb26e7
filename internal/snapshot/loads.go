package snapshot

import (
	"context"
	"slices"
	"sync"
)

// maxLoads bounds the indexes that a node loads at once. Each takes up to 16 MiB encoded.
const maxLoads = 8

// A requester identifies who loads an index and from where.
type requester struct {
	tenant   string // empty for the administrator
	endpoint string
}

// A loadLimiter bounds concurrent index loads. A load may start only while its tenant and its
// endpoint use fewer slots than are free, so a stalled tenant or endpoint holds at most half.
type loadLimiter struct {
	mu      sync.Mutex
	running []requester
	ended   chan struct{} // closed when a load ends; nil without waiters
}

func (l *loadLimiter) acquire(ctx context.Context, r requester) error {
	for retry := l.tryAcquire(r); retry != nil; retry = l.tryAcquire(r) {
		select {
		case <-retry:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// tryAcquire returns nil on success, or a channel that is closed when a slot is released.
func (l *loadLimiter) tryAcquire(r requester) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	related := 0
	for _, other := range l.running {
		if other.endpoint == r.endpoint || other.tenant == r.tenant && r.tenant != "" {
			related++
		}
	}
	// One load per tenant and endpoint leaves slots for the endpoint's other tenants.
	if related < maxLoads-len(l.running) && (r.tenant == "" || !slices.Contains(l.running, r)) {
		l.running = append(l.running, r)
		return nil
	}
	if l.ended == nil {
		l.ended = make(chan struct{})
	}
	return l.ended
}

func (l *loadLimiter) release(r requester) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.Index(l.running, r)
	l.running = slices.Delete(l.running, i, i+1)
	if l.ended != nil {
		close(l.ended)
		l.ended = nil
	}
}
