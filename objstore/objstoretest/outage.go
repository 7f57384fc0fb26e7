package objstoretest

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

// An OriginState is an [objstore.OriginState] that a test controls. An outage begins when a caller has
// waited for Delay and Failing returns true. It ends when Failing returns false.
type OriginState struct {
	Delay   time.Duration // must be positive
	Failing func() bool

	Outages, StaleAnswers atomic.Int64

	mu    sync.Mutex
	since time.Time
	begun chan struct{} // closed when the next outage begins
}

// DownSince implements [objstore.OriginState].
func (s *OriginState) DownSince() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.Failing() {
		s.since = time.Time{}
	}
	return s.since
}

// Uptime implements [objstore.OriginState]. It knows only the current outage, which began with its first waiter.
func (s *OriginState) Uptime(t time.Time) time.Duration {
	if since := s.DownSince(); !since.IsZero() {
		return max(0, since.Add(-s.Delay).Sub(t))
	}
	return time.Since(t)
}

// AwaitOutage implements [objstore.OriginState].
func (s *OriginState) AwaitOutage(ctx context.Context) bool {
	for s.DownSince().IsZero() {
		if backoff.SleepOrWake(ctx, s.Delay, s.nextOutage()) != nil {
			return false
		}
		s.Probe()
	}
	return true
}

func (s *OriginState) nextOutage() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.begun == nil {
		s.begun = make(chan struct{})
	}
	return s.begun
}

// Probe implements [objstore.OriginState].
func (s *OriginState) Probe() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.since.IsZero() && s.Failing() {
		s.since = time.Now()
		s.Outages.Add(1)
		if s.begun != nil {
			close(s.begun)
			s.begun = nil
		}
	}
}

// CountStale implements [objstore.OriginState].
func (s *OriginState) CountStale() { s.StaleAnswers.Add(1) }
