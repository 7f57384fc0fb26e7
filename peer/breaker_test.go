package peer

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

func TestBreaker(t *testing.T) {
	var stats Stats
	b := newBreakers(BreakerConfig{}, &stats, rand.New(rand.NewPCG(1, 1)))
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	ask := func(want bool) {
		t.Helper()
		if got := b.allow("a", now); got != want {
			t.Errorf("allowed %v, want %v", got, want)
		}
	}
	ask(true)
	b.failed("a", now, false)
	ask(true) // below the threshold
	b.succeeded("a")
	ask(true)
	b.failed("a", now, false)
	b.failed("a", now, false)
	ask(false)
	if !b.isOpen("a", now) || b.isOpen("b", now) {
		t.Error("a is open and b is not")
	}
	b.failed("a", now, false) // the request started before the breaker opened
	backoff := 500 * time.Millisecond
	for range 10 { // the backoff doubles
		now = now.Add(backoff / 2).Add(-time.Millisecond)
		ask(false)
		now = now.Add(backoff/2 + time.Millisecond)
		ask(true)
		ask(false) // only one trial request
		b.failed("a", now, false)
		backoff = min(2*backoff, 30*time.Second)
	}
	now = now.Add(backoff)
	ask(true)
	b.abandoned("a")
	ask(true)
	b.succeeded("a")
	ask(true)
	ask(true)
	b.failed("a", now, true)
	ask(false)
	if n := stats.BreakerOpens.Load(); n != 12 {
		t.Errorf("opened %d times", n)
	}
}

// Successful requests do not reset the corruption count.
func TestBreakerCountsCorruption(t *testing.T) {
	var stats Stats
	b := newBreakers(BreakerConfig{}, &stats, nil)
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	for range 20 { // below the rate limit
		now = now.Add(4 * time.Second)
		b.corrupted("a", now)
		b.succeeded("a")
	}
	if b.isOpen("a", now) {
		t.Error("breaker opened for a damaged block every four seconds")
	}
	now = now.Add(time.Minute)
	for i := range 4 {
		if b.isOpen("a", now) {
			t.Errorf("breaker opened after %d blocks", i)
		}
		now = now.Add(3 * time.Second)
		b.corrupted("a", now)
		b.succeeded("b")
		if i < 3 {
			b.succeeded("a")
		}
	}
	if !b.isOpen("a", now) || stats.BreakerOpens.Load() != 1 {
		t.Error("breaker closed after the fourth")
	}
	now = now.Add(time.Second)
	if !b.allow("a", now) {
		t.Fatal("not probed")
	}
	b.corrupted("a", now) // during the trial request
	if !b.allow("a", now) {
		t.Error("not probed again")
	}
	b.succeeded("a")
	if b.isOpen("a", now) {
		t.Error("breaker open after a good probe")
	}
}

func TestBreakersAreBounded(t *testing.T) {
	b := newBreakers(BreakerConfig{}, new(Stats), nil)
	now := time.Now()
	for i := range maxBreakers + 100 {
		b.failed(fmt.Sprint(i), now, true)
	}
	if n := len(b.members); n > maxBreakers {
		t.Errorf("%d members are remembered", n)
	}
}

// A failed trial reopens the breaker even if another request was abandoned meanwhile.
func TestFailedTrialReopensBreaker(t *testing.T) {
	b, now := newBreakers(BreakerConfig{}, new(Stats), nil), time.Now()
	b.failed("m", now, true)
	now = now.Add(time.Second)
	if !b.allow("m", now) {
		t.Fatal("breaker still open after the backoff")
	}
	b.abandoned("m")
	b.failed("m", now, false)
	if !b.isOpen("m", now) {
		t.Error("no backoff follows")
	}
}
