package slow

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// One request in flight shows a slow member, among any number of others that have served one request each.
func TestPacesCompareOneKind(t *testing.T) {
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var p paceTable[string]
		now := time.Unix(0, 0)
		pace := time.Duration(1+rng.IntN(1e5)) * time.Microsecond
		for i := range 1 << rng.IntN(10) {
			steps := 1 + rng.IntN(32)
			p.Observe(now, "cached", fmt.Sprint(i), sample{Waited: pace * time.Duration(steps), Steps: steps})
			p.Observe(now, "uncached", fmt.Sprint(i), sample{Waited: time.Hour, Steps: steps})
		}
		for range 1 + rng.IntN(100) {
			p.Observe(now, "cached", "slow", sample{Waited: 10 * pace, InFlight: true})
		}
		if got := p.Compare(now, "cached", "slow", paceTTL); got != (comparison{Own: 10 * pace, Usual: pace}) {
			t.Errorf("seed %d: Compare = %+v; want %v, %v", seed, got, 10*pace, pace)
		}
		if got := p.Compare(now.Add(2*paceTTL), "cached", "slow", paceTTL); got != (comparison{}) {
			t.Errorf("seed %d: expired samples give %+v", seed, got)
		}
	}
}

// On a fast link no single request is late, so their times add up.
func TestShortRequestsOfAnOutlierAddUp(t *testing.T) {
	var p paceTable[string]
	now := time.Unix(0, 0)
	observe := func(id string, count int, waited time.Duration) (slowFor time.Duration) {
		for range count {
			slowFor = p.Observe(now, "kind", id, sample{Waited: waited, Steps: 32})
		}
		return slowFor
	}
	observe("other", 1, time.Millisecond)
	if got := observe("slow", 30, 10*time.Millisecond); got != 300*time.Millisecond {
		t.Errorf("slow for %v, want 300ms", got)
	}
	if got := observe("slow", 30, time.Millisecond); got != 0 {
		t.Errorf("slow for %v after the recovery", got)
	}
}
