package namespace

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

const latency = 30 * time.Millisecond

// epoch opens the named files of directory "d" and returns the time spent waiting.
func (f fixture) epoch(names []string) time.Duration {
	f.Helper()
	start := time.Now()
	for _, name := range names {
		f.wantOpen(f.lookup(f.lookup(RootID, "d").ID, name).ID, nil)
	}
	return time.Since(start)
}

// wantRequests checks upper bounds on the requests since the previous call.
func (f fixture) wantRequests(heads, lists int64) {
	f.Helper()
	if h, l := f.origin.heads.Swap(0), f.origin.lists.Swap(0); h > heads || l > lists {
		f.Errorf("%d HEADs and %d LISTs, want at most %d and %d", h, l, heads, lists)
	}
}

func TestDirectoryInUseIsRefreshedAheadOfExpiry(t *testing.T) {
	names := numbered("%04d", 2000)
	run(t, ModeTTL, numbered("d/%04d", len(names)), func(f fixture) {
		f.origin.set(faults{latency: latency})
		f.epoch(names) // never reads the directory
		f.wantRequests(minProbes, minProbes+2)
		for range 15 {
			time.Sleep(testTTL / 3)
			if wait := f.epoch(names); wait != 0 {
				f.Errorf("epoch waited %v for the origin", wait)
			}
		}
		f.wantRequests(0, 8*2)
		f.origin.Put("d/0007", nil)
		for range 3 {
			time.Sleep(testTTL / 3)
			f.epoch(names[8:])
		}
		if got := f.lookup(f.lookup(RootID, "d").ID, "0007").Size; got != 0 {
			f.Errorf("size one TTL after an overwrite = %d, want 0", got)
		}
		f.wantRequests(0, 2*2)

		time.Sleep(100 * testTTL)
		f.wantRequests(0, 2)
		f.epoch(names)
		f.wantRequests(3*pagePrice, 2+1)
	})
}

func TestSparseUseDoesNotListLargeDirectory(t *testing.T) {
	run(t, ModeTTL, numbered("%04d", 5000), func(f fixture) {
		f.wantList(RootID, numbered("%04d", 5000)...)
		f.wantRequests(0, 5)
		for range 100 {
			time.Sleep(testTTL / 10)
			f.wantOpen(f.lookup(RootID, "0001").ID, nil)
		}
		f.wantRequests(14, 0) // one for every three quarters of the TTL
	})
}

// However fast a job opens files by name, it sends at most a few times the LISTs of the cheaper choice:
// looking up each name, or listing the directory.
func TestRequestsAreProportionalToOpens(t *testing.T) {
	rng := newRand(t)
	for _, pause := range []time.Duration{0, time.Second, 20 * time.Second, 2 * walkIdleTimeout} {
		for _, opens := range []int{1 + rng.IntN(10), 300} {
			pages := 1 + rng.IntN(20)
			names := numbered("%05d", pages*pageNames)
			run(t, ModeImmutable, names, func(f fixture) {
				f.origin.set(faults{latency: latency})
				for _, i := range rng.Perm(len(names))[:opens] {
					f.wantOpen(f.lookup(RootID, names[i]).ID, nil)
					time.Sleep(pause)
				}
				f.Logf("%d opens %v apart, %d pages: %d HEADs, %d LISTs",
					opens, pause, pages, f.origin.heads.Load(), f.origin.lists.Load())
				best := int64(min(opens, pages))
				if pause < listIdleTimeout { // each page is paid for by one lookup, which needs a HEAD
					f.wantRequests(minProbes+2*best, minProbes+2*best)
				} else { // the listing starts over, and then gets twice as far
					f.wantRequests(minProbes+5*best, minProbes+7*best)
				}
			})
		}
	}
}

// Opening files by name costs at most twice the LISTs of the directory, also if that takes 10 s to list.
func TestSlowListingStillReplacesLookups(t *testing.T) {
	const pages, opens = 50, 300
	rng := newRand(t)
	names := numbered("%05d", pages*pageNames)
	for _, readers := range []int{1, 2 + rng.IntN(63)} {
		run(t, ModeImmutable, names, func(f fixture) { // testTTL is shorter than the listing
			f.origin.set(faults{latency: 10 * time.Second / pages})
			var wg sync.WaitGroup
			for share := range slices.Chunk(rng.Perm(len(names))[:opens], opens/readers) {
				wg.Go(func() {
					for _, i := range share {
						f.wantOpen(f.lookup(RootID, names[i]).ID, nil)
					}
				})
			}
			wg.Wait()
			f.Logf("%d readers: %d LISTs", readers, f.origin.lists.Load())
			f.wantRequests(minProbes+pages, 2*pages)
		})
	}
}

func TestRefreshWithoutListPermission(t *testing.T) {
	names := numbered("%03d", 100)
	run(t, ModeTTL, names, func(f fixture) {
		f.origin.set(faults{listErr: objstore.ErrPermission})
		for _, name := range names {
			f.wantOpen(f.lookup(RootID, name).ID, nil)
		}
		f.wantRequests(100, 100+1)
	})
}

func TestReadDirAfterInvalidateIgnoresEarlierPages(t *testing.T) {
	run(t, ModeTTL, []string{"a", "b", "c", "d"}, func(f fixture) {
		f.origin.set(faults{latency: latency, pageSize: 1})
		var wg sync.WaitGroup
		wg.Go(func() { f.wantList(RootID, "a", "b", "c", "d") })
		time.Sleep(latency * 5 / 2)
		f.origin.Delete("a")
		if err := f.ns.Invalidate(""); err != nil {
			f.Error(err)
		}
		f.wantList(RootID, "b", "c", "d")
		wg.Wait()
	})
}
