package objstore

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A Ticket carries the priority of a request to a [Limiter]. Requests without a ticket have
// priority [chunk.Demand]. Its methods are safe for concurrent use.
type Ticket struct {
	priority chunk.Priority
	promote  sync.Once
	promoted chan struct{}                // nil if priority is Demand
	progress atomic.Pointer[atomic.Int64] // Unix nanoseconds; see QueueProgress
}

// NewTicket returns a ticket with the given initial priority.
func NewTicket(priority chunk.Priority) *Ticket {
	t := &Ticket{priority: priority}
	if priority != chunk.Demand {
		t.promoted = make(chan struct{})
	}
	return t
}

type ticketKey struct{}

// WithTicket returns a context whose requests use t.
func WithTicket(ctx context.Context, t *Ticket) context.Context {
	return context.WithValue(ctx, ticketKey{}, t)
}

// Priority returns the current priority.
func (t *Ticket) Priority() chunk.Priority {
	select {
	case <-t.promoted:
		return chunk.Demand
	default:
		return t.priority
	}
}

// Promote raises the priority to [chunk.Demand], even if the request is already queued.
func (t *Ticket) Promote() {
	if t.promoted != nil {
		t.promote.Do(func() { close(t.promoted) })
	}
}

// Promoted returns a channel that Promote closes, or nil if the priority was Demand from the start.
func (t *Ticket) Promoted() <-chan struct{} { return t.promoted }

// QueueProgress returns the time when the same tenant last received data from the same bucket as the request that uses
// t. While that request waits in a [Limiter], a recent time shows that the origin is busy rather than stalled. The time
// may be earlier than the start of the request. It stops advancing once the first request with t leaves the queue.
func (t *Ticket) QueueProgress() time.Time {
	if p := t.progress.Load(); p != nil {
		return time.Unix(0, p.Load())
	}
	return time.Time{}
}
