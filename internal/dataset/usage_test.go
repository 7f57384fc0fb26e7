package dataset

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/cache/evict"
)

// Each entry has exactly the figures of the files in its directory, or below it if it is merged, and no file is lost.
func TestUsageCounterKeepsTotals(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		counter := NewUsageCounter(rapid.IntRange(2, 12).Draw(t, "limit"))
		var files Usage
		for i := range rapid.Int64Range(0, 60).Draw(t, "objects") {
			path := rapid.SliceOfN(rapid.SampledFrom([]string{"", "a", "b", "dd"}), 1, 6).Draw(t, "path")
			dir := evict.Dataset{Bucket: rapid.SampledFrom([]string{"x", "y"}).Draw(t, "bucket"), Prefix: strings.Join(path, "/")}
			u := DirUsage{Dir: dir, LocalBytes: 1 << i, OwnedBytes: i, PinnedBytes: 2 * i, ProtectedBytes: 3 * i, LastRead: i % 7}
			u.Merged = rapid.IntRange(0, 20).Draw(t, "merged") == 0
			counter.Add(u)
			files = append(files, u)
		}
		got := counter.Usage()
		var total int64
		for _, entry := range got {
			want := dirTree{usage: DirUsage{Dir: entry.Dir, Merged: entry.Merged}}
			for _, u := range files {
				if entry.Dir.Contains(u.Dir) && (entry.Merged || truncateDir(u.Dir.Prefix, maxUsageDepth) == entry.Dir.Prefix) {
					want.count(u)
				}
			}
			if entry != want.usage {
				t.Fatalf("entry = %+v, want %+v", entry, want.usage)
			}
			total += entry.LocalBytes
		}
		if total != 1<<len(files)-1 || len(got) > counter.limit {
			t.Fatalf("%d entries count the files %b of %d", len(got), total, len(files))
		}
	})
}

func TestWideDatasetDoesNotMergeItsNeighbors(t *testing.T) {
	counter := NewUsageCounter(MaxUsageDirs)
	add := func(key string) { counter.Add(DirUsage{Dir: evict.Dataset{Bucket: "b", Prefix: key}, LocalBytes: 1}) }
	add("teams/a/models/llama/weights")
	for i := range 5 * MaxUsageDirs {
		add(fmt.Sprintf("samples/%d/image", i))
	}
	got := make(map[string]string)
	for _, u := range counter.Usage() {
		got[u.Dir.Prefix] = fmt.Sprint(u.LocalBytes, u.Merged)
	}
	if want := "map[samples/:5120 true teams/a/models/llama/:1 false]"; fmt.Sprint(got) != want {
		t.Errorf("usage = %v, want %s", got, want)
	}
}

func TestRenewedScansKeepTheLimitOnTheDisksTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var starts []time.Duration
		began := time.Now()
		s := &Scanner{wake: make(chan struct{}, 1), needsScans: func() bool { return false }}
		s.scan = func(_ context.Context, scannedBytes *atomic.Int64) Scan {
			starts = append(starts, time.Since(began))
			scannedBytes.Add(7)
			time.Sleep(2 * time.Second)
			return Scan{RoomBytes: int64(len(starts))}
		}
		go s.Run(t.Context())
		for i, step := range []struct {
			idle          time.Duration
			scan, scanned int64
		}{{0, 0, 7}, {3 * time.Second, 1, 0}, {20 * time.Second, 0, 0}, {20 * time.Second, 0, 7}, {2 * time.Second, 2, 0}} {
			time.Sleep(step.idle)
			s.Renew()
			synctest.Wait()
			if scan, scanned := s.Poll(); cmp.Or(scan, &Scan{}).RoomBytes != step.scan || scanned != step.scanned {
				t.Errorf("step %d: got %+v after %d bytes, want %+v", i, scan, scanned, step)
			}
		}
		if fmt.Sprint(starts) != "[0s 42s]" {
			t.Errorf("scans started at %v", starts)
		}
	})
}

func TestTruncateDir(t *testing.T) {
	for key, want := range map[string]string{"a/b/c/d": "a/b/", "a/b": "a/", "a": "", "": "", "///x": "//"} {
		if got := truncateDir(key, 2); got != want {
			t.Errorf("truncateDir(%q, 2) = %q, want %q", key, got, want)
		}
	}
}

func TestSlowScansAreSharedAndSpaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		scans := 0
		s := &Scanner{wake: make(chan struct{}, 1), needsScans: func() bool { return false }, scan: func(context.Context, *atomic.Int64) Scan {
			time.Sleep(scanWait + time.Second)
			scans++
			return Scan{Usage: make(Usage, scans)}
		}}
		s.isLarge = func() bool { return false }
		go s.Run(t.Context())
		for i, step := range []struct {
			idle, wait time.Duration
			scan       int
		}{{0, scanWait, 0}, {0, time.Second, 1}, {79 * time.Second, 0, 1}, {time.Second, scanWait, 1}, {0, time.Second, 2}} {
			time.Sleep(step.idle)
			start := time.Now()
			if got, known, err := s.Usage(t.Context()); err != nil || known != (step.scan > 0) || len(got) != step.scan || time.Since(start) != step.wait {
				t.Errorf("step %d: got scan %d, %v after %v; want %+v", i, len(got), err, time.Since(start), step)
			}
		}
	})
}

func TestUsageOfALargeCacheIsUnknownUntilScanned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Scanner{wake: make(chan struct{}, 1), needsScans: func() bool { return false }, isLarge: func() bool { return true }}
		s.scan = func(context.Context, *atomic.Int64) Scan {
			time.Sleep(time.Minute)
			return Scan{}
		}
		go s.Run(t.Context())
		for _, step := range []struct {
			idle  time.Duration
			known bool
		}{{0, false}, {time.Second, false}, {time.Minute, true}, {30 * time.Minute, true}, {time.Hour, false}, {2 * time.Minute, true}} {
			time.Sleep(step.idle)
			start := time.Now()
			if _, known, err := s.Usage(t.Context()); err != nil || known != step.known || time.Since(start) > 0 {
				t.Errorf("%+v: got %t, %v after %v", step, known, err, time.Since(start))
			}
		}
	})
}
