package namespace

import (
	"fmt"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

func isStat() bool { return false }

// However a program reaches a directory, it has the time that a writable mount shows.
func TestDirectoryTimesMatchBucket(t *testing.T) {
	rng := newRand(t)
	for range 20 {
		run(t, ModeTTL, nil, func(f fixture) {
			dirs := numbered("step-%d", 1+rng.IntN(12))
			for round := range 3 {
				for _, i := range rng.Perm(3 * len(dirs)) {
					time.Sleep(time.Second)
					f.origin.Put(dirs[i/3]+[]string{"/", "/a/x", "/a/y/z", "/b", "/c/x", "/d"}[rng.IntN(6)], nil)
				}
				time.Sleep(2 * testTTL)
				if round > 0 || rng.IntN(2) == 0 {
					if _, err := f.readDir(RootID); err != nil {
						f.Fatal(err)
					}
				}
				for _, i := range rng.Perm(len(dirs)) {
					if rng.IntN(2) == 0 {
						f.lookupPath(dirs[i] + "/b")
					}
					got, err := f.ns.StatWithTime(f.Context(), f.lookup(RootID, dirs[i]).ID, isStat)
					want, _ := objstore.DirTime(f.Context(), f.origin, objstore.Query{}, dirs[i]+"/")
					if err != nil || !got.ModTime.Equal(want) {
						f.Fatalf("round %d: %s has time %v, want %v: %v", round, dirs[i], got.ModTime, want, err)
					}
				}
			}
		})
	}
}

func TestDirectoryTimesAreCheap(t *testing.T) {
	const dirs = 300
	run(t, ModeTTL, numbered("%03d/f", dirs), func(f fixture) {
		if f.lookup(RootID, "000").NeedsTime {
			f.Error("a lookup did not find the time")
		}
		if _, err := f.readDir(RootID); err != nil {
			f.Fatal(err)
		}
		f.wantRequests(1, 2)
		f.origin.set(faults{latency: latency})
		start := time.Now()
		for i := range 2 * dirs {
			if _, err := f.ns.StatWithTime(f.Context(), f.lookup(RootID, fmt.Sprintf("%03d", i%dirs)).ID, isStat); err != nil {
				f.Fatal(err)
			}
		}
		f.wantRequests(0, dirs)
		if waits := time.Since(start) / latency; waits > dirs/20 {
			f.Errorf("%d round trips for %d directories", waits, dirs)
		}
	})
}

// Python's os.walk calls lstat for all subdirectories before it enters the first.
func TestTimesOfSmallDirectoriesComeFromFewPages(t *testing.T) {
	for files, maxLists := range map[int]int64{20: 10, 1300: 102} {
		runDataset(t, ModeAuto, below("d/", grid(100, files)), func(f fixture, d *dataset) {
			dirs := f.listPath("d")
			d.lists.Store(0)
			start := time.Now()
			for _, dir := range dirs {
				got, err := f.ns.StatWithTime(f.Context(), dir.ID, isStat)
				if want := d.info(0).ModTime; err != nil || !got.ModTime.Equal(want) {
					f.Fatalf("%s has time %v, want %v: %v", dir.Name, got.ModTime, want, err)
				}
			}
			if lists := d.lists.Load(); lists > maxLists || time.Since(start) > 10*latency+2*pageLatency {
				f.Errorf("%d files in each directory: %d LIST requests in %v", files, lists, time.Since(start))
			}
		})
	}
}

func TestStatDuringListingOfTreeGetsRealTimes(t *testing.T) {
	keys := grid(2000, 10)
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		for _, i := range newRand(t).Perm(len(keys))[:200] {
			dir, _ := splitKey(keys[i])
			got, err := f.ns.StatWithTime(f.Context(), f.lookupPath(dir[:len(dir)-1]).ID, isStat)
			if want := d.info(0).ModTime; err != nil || !got.ModTime.Equal(want) {
				f.Fatalf("%s has time %v, want %v: %v", dir, got.ModTime, want, err)
			}
		}
	})
}
