// Package backoff computes retry delays and waits for them.
//
// See Brooker, "Exponential Backoff And Jitter", AWS Architecture Blog, 2015.
package backoff

import (
	"context"
	"math/rand/v2"
	"time"
)

// Exponential returns first·2^doublings, but at most limit. It does not overflow. first must be positive. If doublings
// is negative, it is treated as zero.
func Exponential(first, limit time.Duration, doublings int) time.Duration {
	doublings = max(0, doublings)
	if first > limit>>doublings {
		return limit
	}
	return first << doublings
}

// Jitter returns a uniformly random duration in [d/2, d], so that nodes that fail together do not
// retry together. d must not be negative.
func Jitter(d time.Duration) time.Duration {
	return d - rand.N(d/2+1)
}

// Sleep waits for d, which may be zero or negative. It returns ctx.Err() if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) error {
	return SleepOrWake(ctx, d, nil)
}

// SleepOrWake waits until d has passed, a value arrives on wake, or ctx is done. It returns ctx.Err().
func SleepOrWake(ctx context.Context, d time.Duration, wake <-chan struct{}) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Every calls f periodically until stop is called or ctx is done. Stop waits for f to return.
func Every(ctx context.Context, interval time.Duration, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for Sleep(ctx, interval) == nil {
			f(ctx)
		}
	}()
	return func() {
		cancel()
		<-done
	}
}
