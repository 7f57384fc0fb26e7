package lease

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// Merged ranges lock the same bytes in the same way, and no two of them could be merged.
func TestSortedMergesRanges(t *testing.T) {
	const size = 24
	rng := rand.New(rand.NewPCG(1, 0))
	for range 1000 {
		var ranges []Range
		for range rng.IntN(8) {
			start := rng.Uint64N(size)
			ranges = append(ranges, Range{Start: start, End: start + rng.Uint64N(4), Exclusive: rng.IntN(2) == 0})
		}
		merged := Sorted(slices.Clone(ranges))
		runs := 0
		for _, isExclusive := range []bool{true, false} {
			wasLocked := false
			for i := range uint64(2 * size) {
				locks := func(r Range) bool { return r.Exclusive == isExclusive && r.Start <= i && i <= r.End }
				isLocked := slices.ContainsFunc(ranges, locks)
				if slices.ContainsFunc(merged, locks) != isLocked {
					t.Fatalf("%v and %v differ at byte %d", ranges, merged, i)
				}
				if isLocked && !wasLocked {
					runs++
				}
				wasLocked = isLocked
			}
		}
		if len(merged) != runs {
			t.Fatalf("%v gives %v, want %d ranges", ranges, merged, runs)
		}
	}
}
