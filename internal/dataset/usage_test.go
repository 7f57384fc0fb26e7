package dataset

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/cache/evict"
)

func TestUsageCounterKeepsTotals(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		counter := newUsageCounter(rapid.IntRange(2, 12).Draw(t, "limit"))
		var exact Usage
		for i := range rapid.Int64Range(0, 60).Draw(t, "objects") {
			path := rapid.SliceOfN(rapid.SampledFrom([]string{"", "a", "b", "dd"}), 1, 6).Draw(t, "path")
			u := DirUsage{evict.Dataset{Bucket: rapid.SampledFrom([]string{"x", "y"}).Draw(t, "bucket"), Prefix: strings.Join(path, "/")}, 2 * i, i}
			counter.add(u)
			exact = append(exact, u)
		}
		got := counter.usage()
		for _, u := range exact {
			u.Dir.Prefix = truncateDir(u.Dir.Prefix, counter.depth)
			local, owned := got.Under(u.Dir)
			if wantLocal, wantOwned := exact.Under(u.Dir); local != wantLocal || owned != wantOwned || len(got) > counter.limit {
				t.Fatalf("%v: %d and %d bytes in %d directories, want %d and %d", u.Dir, local, owned, len(got), wantLocal, wantOwned)
			}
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
		s := &Scanner{wake: make(chan struct{}, 1), needsScans: func() bool { return false }, scan: func(context.Context) Usage {
			time.Sleep(scanWait + time.Second)
			scans++
			return make(Usage, scans)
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
		s.scan = func(context.Context) Usage {
			time.Sleep(time.Minute)
			return nil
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
