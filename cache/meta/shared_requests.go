package meta

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// A fetchFunc returns a response fetched at notBefore or later, and records its progress in s.
type fetchFunc func(ctx context.Context, notBefore time.Time, s *progress) (*response, error)

// progress explains a timeout to the callers of a flight.
type progress struct {
	atOrigin atomic.Bool           // waiting for the origin rather than a peer
	last     atomic.Pointer[error] // error of the last attempt
}

// timeoutError returns the error for a caller whose deadline has passed.
func (s *progress) timeoutError() error {
	err := errTimeout
	if last := s.last.Load(); last != nil {
		err = fmt.Errorf("%w; last error: %w", errTimeout, *last)
	}
	if s.atOrigin.Load() {
		return objstore.Unavailable(err)
	}
	return err
}

var errTimeout = errors.New("metadata request timed out")

// flights coalesces concurrent fetches. Unlike singleflight, it honors each caller's freshness
// bound.
type flights struct {
	timeout time.Duration
	ctx     context.Context
	cancel  context.CancelCauseFunc
	done    sync.WaitGroup

	mu     sync.Mutex
	closed bool
	m      map[string]*flight // running flights
}

// A flight is a running or queued fetch. Its result is set before done is closed; flights.mu guards
// the other fields.
type flight struct {
	name      string
	fn        fetchFunc
	notBefore time.Time // strictest bound among the callers
	deadline  time.Time // latest deadline among the callers that joined before it started
	waiters   int
	cancel    context.CancelFunc // nil while queued
	next      *flight            // queued for callers that need a newer response
	done      chan struct{}
	response  *response
	err       error
	progress  progress
}

func newFlights(timeout time.Duration) *flights {
	f := &flights{timeout: timeout, m: make(map[string]*flight)}
	f.ctx, f.cancel = context.WithCancelCause(context.Background())
	return f
}

// close cancels all flights and waits for them.
func (f *flights) close() {
	f.mu.Lock()
	f.closed = true
	f.mu.Unlock()
	f.cancel(ErrClosed)
	f.done.Wait()
}

// do joins the running flight if it satisfies notBefore, and otherwise the one queued behind it.
// shared reports that another caller created the flight, whose deadline may then be earlier than
// that of ctx.
func (f *flights) do(
	ctx context.Context, name string, notBefore time.Time, fn fetchFunc,
) (resp *response, shared bool, err error) {
	deadline, ok := ctx.Deadline()
	if latest := time.Now().Add(f.timeout); !ok || deadline.After(latest) {
		deadline = latest
	}
	f.mu.Lock()
	if f.closed {
		f.mu.Unlock()
		return nil, false, ErrClosed
	}
	fl := f.m[name]
	switch {
	case fl == nil:
		fl = &flight{name: name, fn: fn, notBefore: notBefore, deadline: deadline, done: make(chan struct{})}
		f.run(fl)
	case !notBefore.After(fl.notBefore):
		shared = true
	case fl.next == nil:
		fl.next = &flight{name: name, fn: fn, notBefore: notBefore, deadline: deadline, done: make(chan struct{})}
		fl = fl.next
	default:
		fl, shared = fl.next, true
		if notBefore.After(fl.notBefore) {
			fl.notBefore = notBefore
		}
		if deadline.After(fl.deadline) {
			fl.deadline = deadline
		}
	}
	fl.waiters++
	f.mu.Unlock()

	select {
	case <-fl.done:
		return fl.response, shared, fl.err
	case <-ctx.Done():
		f.leave(fl)
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return nil, shared, fl.progress.timeoutError()
		}
		return nil, shared, fmt.Errorf("wait for metadata: %w", ctx.Err())
	}
}

// run starts a flight. f.mu must be held.
func (f *flights) run(fl *flight) {
	ctx, cancel := context.WithDeadline(f.ctx, fl.deadline)
	fl.cancel = cancel
	f.m[fl.name] = fl
	f.done.Add(1)
	notBefore := fl.notBefore
	go func() {
		defer f.done.Done()
		defer cancel()
		resp, err := fl.fn(ctx, notBefore, &fl.progress)
		f.mu.Lock()
		defer f.mu.Unlock()
		f.end(fl, resp, err)
	}()
}

// end publishes a result and starts the queued flight, unless the result satisfies it too. f.mu
// must be held.
func (f *flights) end(fl *flight, resp *response, err error) {
	if err != nil && f.ctx.Err() != nil {
		err = ErrClosed
	}
	if f.m[fl.name] == fl {
		delete(f.m, fl.name)
	}
	fl.response, fl.err = resp, err
	close(fl.done)
	next := fl.next
	switch {
	case next == nil || next.waiters == 0:
	case f.closed || (err == nil && !resp.fetched.Before(next.notBefore)):
		f.end(next, resp, err)
	default:
		f.run(next)
	}
}

// leave removes a waiter and cancels the flight if none remain.
func (f *flights) leave(fl *flight) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fl.waiters--
	running := f.m[fl.name]
	if running == nil || running.waiters > 0 || (running.next != nil && running.next.waiters > 0) {
		return
	}
	running.cancel()
	delete(f.m, running.name)
}
