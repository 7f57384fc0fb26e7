package writable

import (
	"math/rand/v2"
	"testing"
)

// The rule: each byte has the state that its owner's latest call gave it.
func TestLocksSplitByByte(t *testing.T) {
	const size, owners = 12, 2
	const free, shared, exclusive = 0, 1, 2
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var want [owners][size]int
		var locks []lock
		for range 20 {
			start := rng.Uint64N(size)
			mode := rng.IntN(3)
			call := lock{Owner: rng.Uint64N(owners),
				Start: start, End: start + rng.Uint64N(size-start), Exclusive: mode == exclusive}
			locks = without(locks, call)
			if mode != free {
				locks = append(locks, call)
			}
			for i := call.Start; i <= call.End; i++ {
				want[call.Owner][i] = mode
			}
			var got [owners][size]int
			for _, l := range locks {
				for i := l.Start; i <= l.End; i++ {
					got[l.Owner][i] += map[bool]int{false: shared, true: exclusive}[l.Exclusive]
				}
			}
			if got != want {
				t.Fatalf("seed %d: got %v, want %v", seed, got, want)
			}
		}
	}
}
