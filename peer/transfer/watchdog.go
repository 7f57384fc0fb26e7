package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"
)

// A watchdog cancels a request that makes no progress.
type watchdog struct {
	ctx     context.Context
	cancel  context.CancelCauseFunc
	timer   *time.Timer   // inactivity timeout
	block   *time.Timer   // per-block timeout
	wait    time.Duration // duration of block
	silence time.Duration // duration of timer before the response headers

	onActivity func() // optional
}

// minInactivity is the shortest inactivity timeout. It exceeds the heartbeat interval.
const minInactivity = 1500 * time.Millisecond

// watch returns a running watchdog.
func watch(parent context.Context, silence, wait time.Duration) *watchdog {
	ctx, cancel := context.WithCancelCause(parent)
	return &watchdog{ctx: ctx, cancel: cancel,
		timer: time.AfterFunc(silence, func() { cancel(ErrUnresponsive) }),
		block: time.AfterFunc(wait, func() { cancel(ErrNoProgress) }), wait: wait, silence: silence}
}

// activity records that bytes arrived and allows the peer to be silent for another d.
func (w *watchdog) activity(d time.Duration) {
	w.timer.Reset(d)
	if w.onActivity != nil {
		w.onActivity()
	}
}

// An activityReader reports every successful read to a watchdog.
type activityReader struct {
	r       io.Reader
	w       *watchdog
	timeout time.Duration
}

func (a activityReader) Read(p []byte) (int, error) {
	n, err := a.r.Read(p)
	if n > 0 {
		a.w.activity(a.timeout)
	}
	return n, err
}

// pause stops both timers.
func (w *watchdog) pause() {
	w.timer.Stop()
	w.block.Stop()
}

// resume restarts both timers, with an inactivity timeout of d.
func (w *watchdog) resume(d time.Duration) {
	w.timer.Reset(d)
	w.block.Reset(w.wait)
}

func (w *watchdog) end() {
	w.pause()
	w.cancel(nil)
}

// classify wraps a request error with the operation and one of the classes documented at
// [Client.Fetch].
func (w *watchdog) classify(parent context.Context, op string, err error) error {
	var deliver *DeliverError
	switch {
	case parent.Err() != nil:
		return fmt.Errorf("%s: %w", op, context.Cause(parent))
	case errors.As(err, &deliver):
		return err
	case context.Cause(w.ctx) == ErrUnresponsive || context.Cause(w.ctx) == ErrNoProgress:
		return fmt.Errorf("%s: %w", op, context.Cause(w.ctx))
	case errors.Is(err, ErrMalformed) || errors.As(err, new(*CorruptError)):
		return fmt.Errorf("%s: %w", op, err)
	}
	return fmt.Errorf("%s: %w: %w", op, ErrUnreachable, err)
}
