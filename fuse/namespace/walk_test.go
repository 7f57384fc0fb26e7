package namespace

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/tree"
)

// walk returns the sorted paths of all files below dir.
func (f fixture) walk(dir uint64, prefix string) (paths []string) {
	entries, err := f.readDir(dir)
	if err != nil {
		f.Errorf("read %q: %v", prefix, err)
	}
	for _, e := range entries {
		if e.Kind == tree.Dir {
			paths = append(paths, f.walk(e.ID, prefix+e.Name+"/")...)
		} else {
			paths = append(paths, prefix+e.Name)
		}
	}
	slices.Sort(paths)
	return paths
}

// grid returns the sorted keys of a tree with the given fan-out per level.
func grid(fanout ...int) (keys []string) {
	if len(fanout) == 1 {
		return numbered("f%04d", fanout[0])
	}
	below := grid(fanout[1:]...)
	for _, dir := range numbered("d%04d/", fanout[0]) {
		for _, key := range below {
			keys = append(keys, dir+key)
		}
	}
	return keys
}

func TestWalkRoundTrips(t *testing.T) {
	for _, fanout := range [][]int{{200, 25}, {2000, 3}, {30, 300}, {10, 10, 10, 10}} {
		keys := grid(fanout...)
		run(t, ModeTTL, keys, func(f fixture) {
			f.origin.set(faults{latency: latency})
			start := time.Now()
			if got := f.walk(RootID, ""); !slices.Equal(got, keys) {
				f.Errorf("%v: walk found %d files, want %d", fanout, len(got), len(keys))
			}
			if got, want := int(time.Since(start)/latency), 2*len(keys)/pageNames; got > want {
				f.Errorf("%v: walk took %d round trips, want at most %d", fanout, got, want)
			}
		})
	}
}

// A walk must list the subtree that the program reads next, whichever goroutine runs first. A miss costs eight round
// trips.
func TestWalkStaysAheadOfTheProgram(t *testing.T) {
	shorttest.Skip(t)
	keys := grid(10, 10, 10, 10)
	for range 50 {
		run(t, ModeTTL, keys, func(f fixture) {
			f.origin.set(faults{latency: latency})
			start := time.Now()
			f.walk(RootID, "")
			if got := time.Since(start) / latency; got > 15 {
				f.Errorf("walk took %d round trips, want at most 15", got)
			}
		})
	}
}

func TestAbandonedWalkStops(t *testing.T) {
	run(t, ModeTTL, grid(40, 130), func(f fixture) {
		dirs, _ := f.readDir(RootID)
		f.walk(dirs[0].ID, "")
		f.walk(dirs[1].ID, "")
		time.Sleep(time.Hour)
		f.wantRequests(0, 3+readPages)
	})
}

// Listing ahead must not change the result of a walk, whatever the keys.
func TestWalkMatchesSerialListing(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	parts := []string{"a", "a-1", "a.b", "a0", "b", "c", "", ".."}
	for round := range 20 {
		keys := make([]string, 300)
		for i := range keys {
			keys[i] = parts[rng.IntN(6)]
			for range rng.IntN(5) {
				keys[i] += "/" + parts[rng.IntN(len(parts))]
			}
		}
		var paths [2][]string
		for i, delay := range []time.Duration{latency, maxGap + latency} { // the second is never detected
			run(t, ModeImmutable, keys, func(f fixture) {
				f.origin.set(faults{latency: delay, pageSize: 60, unsorted: round%4 == 0})
				paths[i] = f.walk(RootID, "")
			})
		}
		if !slices.Equal(paths[0], paths[1]) {
			t.Fatalf("walk found %q, want %q", paths[0], paths[1])
		}
	}
}
