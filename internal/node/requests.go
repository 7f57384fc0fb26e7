package node

import (
	"context"
	"sync"

	"github.com/shardwell/shardwell/base/reword"
	"github.com/shardwell/shardwell/internal/api/control"
)

// ErrStopping indicates that the node is shutting down. It matches [control.ErrNoNode].
var ErrStopping = reword.Error(control.ErrNoNode, "the node is stopping")

// requests tracks in-flight calls, so that shutdown can cancel and await them before it closes the
// components that they use.
type requests struct {
	ctx    context.Context // canceled by close
	cancel context.CancelCauseFunc

	mu     sync.Mutex
	closed bool
	group  sync.WaitGroup // incremented under mu, and only before close
}

func newRequests() *requests {
	r := &requests{}
	r.ctx, r.cancel = context.WithCancelCause(context.Background())
	return r
}

// close cancels all requests and waits for them. It is idempotent.
func (r *requests) close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.cancel(ErrStopping)
	r.group.Wait()
}

// enter registers a request. It returns false after close.
func (r *requests) enter() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return false
	}
	r.group.Add(1)
	return true
}

// do runs f with a context that close also cancels, in which case the error is [ErrStopping].
func (r *requests) do(ctx context.Context, f func(context.Context) error) error {
	if !r.enter() {
		if err := ctx.Err(); err != nil {
			return err
		}
		return ErrStopping
	}
	defer r.group.Done()
	inner, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(r.ctx, func() { cancel(ErrStopping) })()
	err := f(inner)
	if err != nil && ctx.Err() == nil && r.ctx.Err() != nil {
		return ErrStopping
	}
	return err
}

// doJoined runs f as a request once the node has joined the cluster and its view has settled.
func (n *Node) doJoined(ctx context.Context, f func(context.Context) error) error {
	return n.requests.do(ctx, func(ctx context.Context) error {
		select {
		case <-n.cluster.Group.Settled():
			return f(ctx)
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}
