package objstore

import (
	"context"
	"errors"
	"time"
)

// ErrNoVerdict marks a permanent error that did not come from the store, such as that of a credential
// helper or an untrusted certificate. It says nothing about an object or the permission to read it.
var ErrNoVerdict = errors.New("no answer from the store")

// NoVerdict returns err, with its message and class, marked as [ErrNoVerdict].
func NoVerdict(err error) error { return noVerdictError{err} }

type noVerdictError struct{ error }

func (e noVerdictError) Unwrap() []error { return []error{e.error, ErrNoVerdict} }

// An OriginState tells whether the origin of one bucket is down. An origin that is only slow or
// throttling is not down, so neither the duration nor the failure of a request decides that. Package
// origin has the implementation. The methods are safe for concurrent use.
type OriginState interface {
	// DownSince returns the start of the current outage, or the zero time. It does not block.
	DownSince() time.Time
	// AwaitOutage returns true once the origin is down, or false once ctx is done. The origin is
	// probed if the wait is long, so call it only while a request is pending.
	AwaitOutage(ctx context.Context) bool
	// CountStale records that expired metadata was served.
	CountStale()
}

// NeverDown is the state of an origin that has no outages.
type NeverDown struct{}

// DownSince implements [OriginState].
func (NeverDown) DownSince() time.Time { return time.Time{} }

// AwaitOutage implements [OriginState].
func (NeverDown) AwaitOutage(ctx context.Context) bool {
	<-ctx.Done()
	return false
}

// CountStale implements [OriginState].
func (NeverDown) CountStale() {}

// IsDown reports whether an outage is in progress.
func IsDown(origin OriginState) bool { return !origin.DownSince().IsZero() }

// UntilOutage calls request and cancels its context if the origin is down and giveUp then returns
// true. It reports whether that happened. giveUp runs on another goroutine, at most once, and may block
// until its context is done. A nil giveUp means true.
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

// WithStallTimeout returns a context whose requests may make no progress for d before they are
// aborted, instead of the default of the store.
func WithStallTimeout(ctx context.Context, d time.Duration) context.Context {
	return context.WithValue(ctx, stallTimeoutKey{}, d)
}

// StallTimeout returns the argument of [WithStallTimeout], or zero.
func StallTimeout(ctx context.Context) time.Duration {
	d, _ := ctx.Value(stallTimeoutKey{}).(time.Duration)
	return d
}
