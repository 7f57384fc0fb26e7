package objstore

import (
	"context"
	"errors"
	"time"
)

// ErrNoVerdict marks a permanent error that the store did not send, such as a failed credential helper or an untrusted
// certificate. Such an error does not show whether an object exists or may be read.
var ErrNoVerdict = errors.New("no answer from the store")

// NoVerdict wraps err so that it also matches [ErrNoVerdict]. The message and the error class do not change.
func NoVerdict(err error) error { return noVerdictError{err} }

type noVerdictError struct{ error }

func (e noVerdictError) Unwrap() []error { return []error{e.error, ErrNoVerdict} }

// An OriginState reports whether the origin of one bucket is down. One slow or failed request does not prove an outage,
// because the origin may only be slow or throttling. Package origin has the implementation. The methods are safe for
// concurrent use.
type OriginState interface {
	// DownSince returns the start of the current outage, or the zero time. It does not block.
	DownSince() time.Time
	// Uptime returns the time that has passed since t, without the outages since then. A suspected outage counts as one
	// while it is being examined. Uptime does not block.
	Uptime(t time.Time) time.Duration
	// AwaitOutage blocks until the origin is down and returns true, or until ctx is done and returns false. A long wait
	// triggers probes of the origin, so call it only while a request is pending.
	AwaitOutage(ctx context.Context) bool
	// Probe starts to check whether the origin is up, so that an outage is noticed without a request. It does not
	// block.
	Probe()
	// CountStale records that expired metadata was served.
	CountStale()
}

// NeverDown is the state of an origin that has no outages.
type NeverDown struct{}

// DownSince implements [OriginState].
func (NeverDown) DownSince() time.Time { return time.Time{} }

// Uptime implements [OriginState].
func (NeverDown) Uptime(t time.Time) time.Duration { return time.Since(t) }

// AwaitOutage implements [OriginState].
func (NeverDown) AwaitOutage(ctx context.Context) bool {
	<-ctx.Done()
	return false
}

// Probe implements [OriginState].
func (NeverDown) Probe() {}

// CountStale implements [OriginState].
func (NeverDown) CountStale() {}

// IsDown reports whether an outage is in progress.
func IsDown(origin OriginState) bool { return !origin.DownSince().IsZero() }

// UntilOutage calls request, and cancels its context if the origin goes down. It reports whether it canceled the
// request.
//
// If giveUp is not nil, UntilOutage calls it when the origin goes down, and cancels only if it returns true. giveUp
// runs at most once, on another goroutine, and may block until its context is done.
func UntilOutage(ctx context.Context, origin OriginState, giveUp func(context.Context) bool,
	request func(context.Context)) (gaveUp bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	result := make(chan bool, 1)
	go func() {
		gaveUp := origin.AwaitOutage(ctx) && (giveUp == nil || giveUp(ctx))
		if gaveUp {
			cancel()
		}
		result <- gaveUp
	}()
	request(ctx)
	cancel()
	return <-result
}

type stallTimeoutKey struct{}

// WithStallTimeout returns a context that overrides the store's stall timeout. A request with this context is aborted
// once it has made no progress for d.
func WithStallTimeout(ctx context.Context, d time.Duration) context.Context {
	return context.WithValue(ctx, stallTimeoutKey{}, d)
}

// StallTimeout returns the timeout that [WithStallTimeout] has set in ctx, or zero if there is none.
func StallTimeout(ctx context.Context) time.Duration {
	d, _ := ctx.Value(stallTimeoutKey{}).(time.Duration)
	return d
}
