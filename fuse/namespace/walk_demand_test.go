package namespace

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/budget/budgettest"
	"github.com/shardwell/shardwell/base/shorttest"
)

func newRand(t *testing.T) *rand.Rand {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// lookupPath resolves a path one component at a time, as the kernel does.
func (f fixture) lookupPath(path string) Entry {
	f.Helper()
	e := Entry{ID: RootID}
	for name := range strings.SplitSeq(path, "/") {
		e = f.lookup(e.ID, name)
		if e.ID == 0 {
			break
		}
	}
	return e
}

// roundTrips looks up existing paths and returns how often that waited for the origin.
func (f fixture) roundTrips(paths []string) int {
	f.Helper()
	f.origin.set(faults{latency: latency})
	start := time.Now()
	for _, path := range paths {
		if f.lookupPath(path).ID == 0 {
			f.Fatalf("%q is missing", path)
		}
	}
	return int(time.Since(start) / latency)
}

// randomGrid returns the fan-outs of a tree with between half of limit and limit keys.
func randomGrid(rng *rand.Rand, limit int) []int {
	fanout := make([]int, 2+rng.IntN(3))
	rest := limit
	for i := range len(fanout) - 1 {
		fanout[i] = 2 + rng.IntN(max(1, min(rest/4, 12)))
		rest /= fanout[i]
	}
	fanout[len(fanout)-1] = rest
	rng.Shuffle(len(fanout), func(i, j int) { fanout[i], fanout[j] = fanout[j], fanout[i] })
	return fanout
}

func below(prefix string, keys []string) (paths []string) {
	for _, key := range keys {
		paths = append(paths, prefix+key)
	}
	return paths
}

// Without listings, each of the 3,000 files would cost a round trip, and each directory another.
func TestLookupsOfWholeTreeRarelyWait(t *testing.T) {
	shorttest.Skip(t)
	rng := newRand(t)
	orders := map[string]func([]string){
		"sorted":   func([]string) {},
		"reversed": slices.Reverse[[]string],
		"shuffled": func(s []string) { rng.Shuffle(len(s), func(i, j int) { s[i], s[j] = s[j], s[i] }) },
	}
	for range 4 {
		fanout := randomGrid(rng, 3000)
		for name, reorder := range orders {
			paths := below("b/data/", grid(fanout...))
			reorder(paths)
			run(t, ModeTTL, paths, func(f fixture) {
				waits := f.roundTrips(paths)
				requests := f.origin.heads.Load() + f.origin.lists.Load()
				f.Logf("%v, %s: %d round trips, %d requests", fanout, name, waits, requests)
				if waits > len(paths)/20 || requests > int64(len(paths)/8) {
					f.Errorf("%v, %s: too many round trips or requests for %d files", fanout, name, len(paths))
				}
			})
		}
	}
}

// One name after another, a path of any depth would cost a round trip for each.
func TestDeepPathTakesFewRoundTrips(t *testing.T) {
	rng := newRand(t)
	for range 10 {
		keys := make([]string, 1+rng.IntN(200))
		for i := range keys {
			for range 7 + rng.IntN(6) {
				keys[i] += fmt.Sprint("d", rng.IntN(3), "/")
			}
			keys[i] += "file"
		}
		run(t, ModeTTL, keys, func(f fixture) {
			// The name in the root is not counted, and one more lookup can race with the listing.
			if got, want := f.roundTrips(keys[:1]), 1+minProbes+1; got > want {
				f.Errorf("%s took %d round trips, want at most %d", keys[0], got, want)
			}
		})
	}
}

// The lookups of a sample cost a LIST each. Listing ahead may add a fraction of that.
func TestLightSampleDoesNotListTree(t *testing.T) {
	rng := newRand(t)
	for range 3 {
		fanout := randomGrid(rng, 40_000)
		keys := grid(fanout...)
		run(t, ModeTTL, keys, func(f fixture) {
			var sample []string
			for range 10 {
				sample = append(sample, keys[rng.IntN(len(keys))])
			}
			waits := f.roundTrips(sample)
			time.Sleep(time.Hour)
			pages := int(f.origin.lists.Load() - f.origin.heads.Load())
			f.Logf("%v: %d pages for %d waits", fanout, pages, waits)
			if limit := len(fanout) * waits / minProbes; pages > limit {
				f.Errorf("%v: listed %d pages for %d waits, want at most %d", fanout, pages, waits, limit)
			}
		})
	}
}

// The recursive listing would take 15 s to reach these files.
func TestWaitForLargeTreeIsBounded(t *testing.T) {
	keys := grid(800, 2)
	run(t, ModeImmutable, keys, func(f fixture) {
		if _, err := f.readDir(RootID); err != nil {
			f.Fatal(err)
		}
		f.origin.set(faults{latency: 200 * time.Millisecond, pageSize: 20})
		start := time.Now()
		var readers sync.WaitGroup
		for _, key := range keys[len(keys)-100:] {
			readers.Go(func() {
				if f.lookupPath(key).ID == 0 || time.Since(start) > 4*time.Second {
					f.Errorf("%s was not found within 4 s", key)
				}
			})
		}
		readers.Wait()
	})
}

func TestTreesAboveTheReadersAreNotListed(t *testing.T) {
	paths := below("b/data/", grid(4, 8, 2))
	run(t, ModeTTL, slices.Concat(paths, below("a/", grid(20, 20)), below("b/a/", grid(20, 20))), func(f fixture) {
		f.roundTrips(paths)
		time.Sleep(time.Hour)
		if got, want := f.ns.src.Store.Counts().Files, int64(len(paths)); got != want {
			f.Errorf("recorded %d files, want %d", got, want)
		}
	})
}

func TestLongJobDoesNotPayForSiblings(t *testing.T) {
	paths := below("b/", grid(1000))
	siblings := below("a/", grid(2000, 10))
	run(t, ModeTTL, slices.Concat(paths, siblings), func(f fixture) {
		f.roundTrips(slices.Concat(siblings[:2], paths))
		time.Sleep(time.Hour)
		const limit = (1 + readPages) * pageNames
		if got := int(f.ns.src.Store.Counts().Files) - len(paths); got > limit {
			f.Errorf("recorded %d other files, want at most %d", got, limit)
		}
	})
}

// Whatever is listed ahead, a lookup reflects every change that is older than the TTL or was followed by
// an invalidation.
func TestLookupsAheadMatchBucket(t *testing.T) {
	rng := newRand(t)
	memory := budgettest.Memory(64 * listingBytes)
	keys := grid(4, 3, 3, 4)
	for _, pageSize := range []int{0, 40, 7} {
		run(t, ModeTTL, nil, func(f fixture) {
			f.ns.src.Listings = memory
			f.origin.set(faults{latency: latency, pageSize: pageSize, unsorted: pageSize == 7})
			sizes := make(map[string]int64)
			for round := range int64(20) {
				for _, i := range rng.Perm(len(keys))[:60] {
					f.origin.Delete(keys[i])
					delete(sizes, keys[i])
					if rng.IntN(3) > 0 {
						sizes[keys[i]] = round + 1
						f.origin.Put(keys[i], make([]byte, round+1))
					}
				}
				if rng.IntN(2) == 0 {
					time.Sleep(testTTL + latency)
				} else if err := f.ns.Invalidate(""); err != nil {
					f.Fatal(err)
				}
				for _, i := range rng.Perm(len(keys))[:rng.IntN(40)] {
					if got := f.lookupPath(keys[i]).Size; got != sizes[keys[i]] {
						f.Fatalf("round %d: size of %s = %d, want %d", round, keys[i], got, sizes[keys[i]])
					}
				}
			}
		})
		if used := memory.Used(); used != 0 {
			t.Errorf("%d bytes remain charged", used)
		}
	}
}

func TestFlatListingLeavesLargeDirectoryIncomplete(t *testing.T) {
	var keys []string
	for i := range 2 * pageNames {
		keys = append(keys, fmt.Sprintf("%04d", i))
		if i%20 == 0 {
			keys = append(keys, fmt.Sprintf("%04d.d/f", i))
		}
	}
	run(t, ModeTTL, keys, func(f fixture) {
		inRoot := func(key string) bool { return !strings.Contains(key, "/") }
		f.roundTrips(slices.DeleteFunc(slices.Clone(keys), inRoot))
		f.roundTrips(keys)
	})
}
