package ratelimit

import (
	"context"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

const (
	burstTime        = leaseTTL / 10      // unused rate accumulates for this long
	requestTimeout   = leaseTTL / 2       // of one lease request
	fallbackTTL      = 4 * requestTimeout // lifetime of an equal share while the coordinator is unreachable
	renewDivisor     = 4                  // renew when 1/renewDivisor of the lease remains
	demandHeadroom   = 1.5                // an unthrottled member requests this multiple of its usage
	minDemandDivisor = 100                // and at least 1/minDemandDivisor of the cluster's rate
	minWakeBytes     = 4 << 10            // smallest amount for which a waiter wakes up
	maxSleep         = 100 * time.Millisecond
	// throttlePeriod is long enough that the wait for a new coordinator and a larger lease is less than half of it.
	throttlePeriod = 2 * (settleTime + leaseTTL)
)

type limiterConfig struct {
	BytesPerSecond float64 // limit of the whole cluster
	// request obtains a lease for want bytes per second from the coordinator.
	request func(ctx context.Context, want float64) (grant, error)
	// members returns the size of the cluster.
	members func() int
}

// A limiter is a token bucket that refills at a leased rate. It is safe for concurrent use. The
// caller must start run, which acquires and renews the lease.
type limiter struct {
	cfg   limiterConfig
	queue chan struct{} // holds one token and serves waiters in FIFO order
	need  chan struct{} // signals that a lease is needed

	mu      sync.Mutex
	lease   float64       // leased rate in bytes per second
	from    time.Time     // time of the last refill
	until   time.Time     // expiry of the lease
	tokens  float64       // bytes
	used    float64       // bytes consumed since the last request
	waited  bool          // whether a caller was throttled since the last request
	changed chan struct{} // closed and replaced when a new lease arrives

	periodStart   time.Time     // of the current throttlePeriod
	slept         time.Duration // by callers in that period
	lastThrottled time.Time     // end of the latest period in which they slept for most of the time
}

func newLimiter(cfg limiterConfig) *limiter {
	l := &limiter{cfg: cfg, queue: make(chan struct{}, 1), need: make(chan struct{}, 1), changed: make(chan struct{})}
	l.queue <- struct{}{}
	return l
}

// WaitN blocks until n bytes may be transferred or ctx is done.
func (l *limiter) WaitN(ctx context.Context, n int) error {
	select {
	case <-l.queue:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { l.queue <- struct{}{} }()
	for left := float64(n); ; {
		taken, retry, changed := l.consume(time.Now(), left)
		left -= taken
		if left <= 0 {
			return nil
		}
		start := time.Now()
		timer := time.NewTimer(retry)
		select {
		case <-timer.C:
		case <-changed:
		case <-ctx.Done():
			timer.Stop()
			return context.Cause(ctx)
		}
		timer.Stop()
		l.noteSleep(start, time.Now())
	}
}

// noteSleep records that a caller has waited for tokens from start to end.
func (l *limiter) noteSleep(start, end time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slept += end.Sub(start)
	if elapsed := end.Sub(l.periodStart); elapsed >= throttlePeriod {
		if l.slept > elapsed/2 {
			l.lastThrottled = end
		}
		l.periodStart = end
		l.slept = 0
	}
}

// consume takes up to want tokens. If there are too few, it also returns when to retry and a
// channel that is closed by the next lease.
func (l *limiter) consume(now time.Time, want float64) (taken float64, retry time.Duration, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refill(now)
	taken = min(want, l.tokens)
	l.tokens -= taken
	l.used += taken
	select {
	case l.need <- struct{}{}:
	default:
	}
	if taken == want {
		return taken, 0, nil
	}
	l.waited = true
	retry = maxSleep
	if l.lease > 0 && now.Before(l.until) {
		retry = min(
			retry,
			max(time.Millisecond,
				time.Duration(min(want-taken, max(minWakeBytes, l.lease/100))/l.lease*float64(time.Second))),
		)
	}
	return taken, retry, l.changed
}

// refill adds the tokens for the elapsed part of the lease. The caller holds l.mu.
func (l *limiter) refill(now time.Time) {
	expiry := now
	if l.until.Before(expiry) {
		expiry = l.until
	}
	if expiry.After(l.from) {
		l.tokens = min(l.tokens+l.lease*expiry.Sub(l.from).Seconds(), l.lease*burstTime.Seconds()+1)
		l.from = expiry
	}
}

// setLease installs a lease. Its lifetime counts from the request, so it expires here before it
// does at the coordinator.
func (l *limiter) setLease(requested, now time.Time, lease grant) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refill(now)
	l.lease = lease.BytesPerSecond
	l.from = now
	l.until = requested.Add(lease.TTL)
	close(l.changed)
	l.changed = make(chan struct{})
}

// demand returns the rate to request, and whether the limiter was used since the last call.
func (l *limiter) demand(since time.Duration) (want float64, active bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	rate := l.cfg.BytesPerSecond
	want, active = rate, l.waited || l.used > 0
	if !l.waited && since > 0 {
		want = min(rate, max(rate/minDemandDivisor, demandHeadroom*l.used/since.Seconds()))
	}
	l.used, l.waited = 0, false
	return want, active
}

func (l *limiter) expiry() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.until
}

// run renews the lease while the limiter is in use, until ctx is done.
func (l *limiter) run(ctx context.Context) error {
	unreachable := false // the last request failed
	for last := time.Now(); ; {
		select {
		case <-l.need:
		case <-ctx.Done():
			return nil
		}
		requested := time.Now()
		want, active := l.demand(requested.Sub(last))
		if !active {
			continue
		}
		last = requested
		lease, err := l.request(ctx, want)
		if ctx.Err() != nil {
			return nil
		}
		switch {
		case err == nil:
			unreachable = false
		default:
			if !unreachable && backoff.Sleep(ctx, leaseTTL) != nil { // let the other members' leases expire first
				return nil
			}
			unreachable = true
			requested = time.Now()
			lease = grant{l.cfg.BytesPerSecond / float64(max(1, l.cfg.members())), fallbackTTL}
		}
		l.setLease(requested, time.Now(), lease)
		if backoff.Sleep(ctx, time.Until(l.expiry())-lease.TTL/renewDivisor) != nil {
			return nil
		}
	}
}

func (l *limiter) request(ctx context.Context, want float64) (grant, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return l.cfg.request(ctx, want)
}
