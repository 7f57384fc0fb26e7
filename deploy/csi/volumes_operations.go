package csi

import (
	"context"
	"sync"
)

// operations serializes the operations on each volume. An unpublish cancels a publish in progress.
type operations struct {
	mu    sync.Mutex
	byKey map[string]*operation
}

type operation struct {
	lock   chan struct{}      // held by the running operation
	users  int                // running and waiting operations; guarded by operations.mu
	cancel context.CancelFunc // cancels the running operation, or nil; guarded by operations.mu
}

// begin locks the volume until end is called. If preempt is set, begin first cancels the running
// operation, and the new operation cannot be preempted.
func (o *operations) begin(ctx context.Context, key string, preempt bool) (_ context.Context, end func(), err error) {
	o.mu.Lock()
	if o.byKey == nil {
		o.byKey = make(map[string]*operation)
	}
	op := o.byKey[key]
	if op == nil {
		op = &operation{lock: make(chan struct{}, 1)}
		o.byKey[key] = op
	}
	op.users++
	if preempt && op.cancel != nil {
		op.cancel()
	}
	o.mu.Unlock()
	select {
	case op.lock <- struct{}{}:
	case <-ctx.Done():
		o.leave(key, op)
		return ctx, nil, ctx.Err()
	}
	ctx, cancel := context.WithCancel(ctx)
	if !preempt {
		o.mu.Lock()
		op.cancel = cancel
		o.mu.Unlock()
	}
	return ctx, func() {
		o.mu.Lock()
		op.cancel = nil
		o.mu.Unlock()
		cancel()
		<-op.lock
		o.leave(key, op)
	}, nil
}

// leave drops a reference to op.
func (o *operations) leave(key string, op *operation) {
	o.mu.Lock()
	defer o.mu.Unlock()
	op.users--
	if op.users == 0 {
		delete(o.byKey, key)
	}
}
