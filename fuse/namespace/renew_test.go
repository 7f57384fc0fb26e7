package namespace

import (
	"context"
	"path"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore"
)

// A failingDataset hangs while its fixture's origin is down.
type failingDataset struct {
	objstore.Metadata
	origin *fakeOrigin
}

func (d failingDataset) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	if _, err := d.origin.delay(ctx); err != nil {
		return objstore.Info{}, 0, err
	}
	return d.Metadata.Head(ctx, q, key)
}

func (d failingDataset) List(ctx context.Context, q objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	if _, err := d.origin.delay(ctx); err != nil {
		return objstore.Page{}, 0, err
	}
	return d.Metadata.List(ctx, q, req)
}

// SEMANTICS F12: Time stops when an outage begins. Metadata that was valid then stays usable, and a call that needs any
// other waits and then fails with EIO.
func TestNextEpochSurvivesOutage(t *testing.T) {
	for name, c := range map[string]struct {
		keys  []string
		size  int64
		pause time.Duration // after each file
	}{
		"samples":         {grid(10, 100), 1, 20 * time.Millisecond},
		"small shards":    {grid(1, 20), 2 << 20, 20 * time.Second},
		"two shards":      {grid(1, 2), 1 << 30, 10 * time.Minute},
		"shards in parts": {grid(8, 10), 256 << 20, 3 * time.Second},
		"polled file":     {grid(1, 1), 1, time.Second},
	} {
		runDataset(t, ModeAuto, append(below("d/", c.keys), "old/latest"), func(f fixture, d *dataset) {
			keys := below("d/", c.keys)
			d.write(c.size, keys...)
			f.ns.src.Metadata = failingDataset{d, f.origin}
			f.ns.src.MaxStale = 24 * time.Hour
			f.ns.src.HasOpenFiles = func() bool { return true }
			f.wantSize(d, "old/latest", 1)
			d.write(2, "old/latest")
			rng := newRand(t)
			run := func(least time.Duration) {
				for start := time.Now(); time.Since(start) < least && !f.Failed(); {
					for _, i := range rng.Perm(len(keys)) {
						if _, err := f.read(d, keys[i]); err != nil {
							f.Fatalf("%s: %s: %v", name, keys[i], err)
						}
						time.Sleep(c.pause)
					}
				}
			}
			run(3*time.Minute + time.Duration(rng.IntN(60))*time.Second)
			f.origin.set(down)
			run(3 * time.Minute)
			e, err := f.ns.Lookup(f.Context(), f.lookupPath("old").ID, "latest")
			if !IsTransient(err) && e.Size != 2 { // it may share a page with the dataset
				f.Errorf("%s: a file that was replaced long before the outage has %d bytes, %v", name, e.Size, err)
			}
			f.pinAll()
			if _, err := f.read(d, "old/latest"); err != nil {
				f.Errorf("%s: a pinned file: %v", name, err)
			}
		})
	}
}

// failAll starts an outage, and expects that all keys stay readable.
func (f fixture) failAll(d *dataset, keys []string) {
	f.Helper()
	f.ns.src.MaxStale = 24 * time.Hour
	f.origin.set(down)
	time.Sleep(3 * DefaultTTL)
	for _, key := range keys {
		if _, err := f.read(d, key); err != nil {
			f.Fatalf("%s: %v", key, err)
		}
	}
}

func TestEpochInSortedOrderSurvivesOutage(t *testing.T) {
	for name, c := range map[string]struct {
		size  int64
		pause time.Duration
	}{"samples": {1, time.Second / 13}, "shards": {1 << 30, 10 * time.Second}} {
		t.Run(name, func(t *testing.T) {
			keys := grid(4, 1000)
			runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
				d.write(c.size, keys...)
				f.ns.src.Metadata = failingDataset{d, f.origin}
				f.walk(RootID, "")
				for _, key := range d.keys[:150*time.Second/c.pause] {
					f.wantSize(d, key, c.size)
					time.Sleep(c.pause)
				}
				f.failAll(d, keys)
			})
		})
	}
}

func TestJobSurvivesOutageAfterRestart(t *testing.T) {
	for files, size := range map[int]int64{40: 2 << 20, 2500: 1 << 30} {
		keys := grid(1, files)
		runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
			d.write(size, keys...)
			f.ns.src.Metadata = failingDataset{d, f.origin}
			f.walk(RootID, "")
			stateOf(f.ns.src.knownDir(path.Dir(keys[0]) + "/")).spans.Store(nil) // only the log is kept
			time.Sleep(2 * DefaultTTL)
			for _, key := range keys[:13] {
				f.wantSize(d, key, size)
				time.Sleep(10 * time.Second)
			}
			f.failAll(d, keys)
		})
	}
}

func TestOpenFileDoesNotKeepAMountListingForever(t *testing.T) {
	runDataset(t, ModeAuto, []string{"model"}, func(f fixture, d *dataset) {
		d.write(2<<20, "model")
		f.ns.src.HasOpenFiles = func() bool { return true }
		f.walk(RootID, "")
		f.wantSize(d, "model", 2<<20)
		time.Sleep((freeTTLs + 2) * DefaultTTL)
		d.bill()
		time.Sleep(time.Hour)
		if bill := d.bill(); bill > 0 {
			f.Errorf("the mount costs %v", bill)
		}
	})
}

// An expired response from the node's cache is subject to the same rule as the mount's own record.
func TestOutageRefusesResponsesThatHadExpired(t *testing.T) {
	run(t, ModeAuto, []string{"d/latest"}, func(f fixture) {
		f.origin.set(faults{latency: down.latency, stale: f.origin.Mem})
		f.origin.state.AwaitOutage(f.Context())
		dir := f.lookup(RootID, "d").ID
		f.wantLookupError(dir, "latest", objstore.ErrUnavailable)
		if _, err := f.readDir(dir); !IsTransient(err) {
			f.Errorf("listing: %v", err)
		}
	})
}

// At any rate, the mount lists only as much as its lookups have saved, and then only while it is in use.
func TestRenewalsCostLessThanNoCache(t *testing.T) {
	shorttest.Skip(t)
	for _, fanout := range [][]int{{20_000}, {16, 1280}, {2000, 10}} {
		for _, pause := range []time.Duration{5 * time.Second, 500 * time.Millisecond, 250 * time.Millisecond, 20 * time.Millisecond} {
			keys := grid(fanout...)
			runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
				f.settle(d, keys[0])
				rng := newRand(t)
				const opens = 4000
				for range opens {
					i := rng.IntN(len(keys))
					d.cached[d.index(keys[i])].Store(true)
					f.wantSize(d, keys[i], 1)
					time.Sleep(pause)
				}
				bill := d.bill() / opens
				f.Logf("%v, an open every %v: bill %.3f", fanout, pause, bill)
				if bill > 1.05 {
					f.Errorf("%v, an open every %v: the bill is %.3f times that of no cache", fanout, pause, bill)
				}
				time.Sleep(2 * DefaultTTL)
				d.bill()
				time.Sleep(time.Hour)
				if bill := d.bill(); bill > 0 {
					f.Errorf("an idle mount costs %v", bill)
				}
			})
		}
	}
}

// slowPages takes so long for a page that one listing lasts longer than the TTL.
type slowPages struct {
	*dataset
	isSlow atomic.Bool
}

func (s *slowPages) List(ctx context.Context, q objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	if s.isSlow.Load() {
		time.Sleep(4 * time.Second)
	}
	return s.dataset.List(ctx, q, req)
}

func TestPagesOfOneDirectoryAreRenewedInParallel(t *testing.T) {
	shorttest.Skip(t)
	keys := grid(30_000)
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		slow := &slowPages{dataset: d}
		f.ns.src.Metadata = slow
		f.walk(RootID, "")
		slow.isSlow.Store(true)
		training := job{newRand(t), 32, 300}
		training.epoch(f, d, keys)
		if waits := training.epoch(f, d, keys) + training.epoch(f, d, keys); waits > 0 {
			f.Errorf("%d files waited", waits)
		}
	})
}

func TestPlannedFileIsAuthorizedAhead(t *testing.T) {
	runDataset(t, ModeAuto, []string{"a", "b"}, func(f fixture, d *dataset) {
		f.ns.src.Metadata = &clusterCache{dataset: d}
		f.ns.src.AuthTTL = func() time.Duration { return time.Minute }
		f.walk(RootID, "")
		if _, err := f.ns.Resolve(f.Context(), "a", QueryAlways); err != nil {
			f.Fatal(err)
		}
		for name, want := range map[string]int64{"a": 0, "b": 1} {
			d.heads.Store(0)
			f.wantOpen(f.lookup(RootID, name).ID, nil)
			if got := d.heads.Load(); got != want {
				f.Errorf("the open of %s sent %d HEAD requests, want %d", name, got, want)
			}
		}
	})
}

func TestOutageIsNoticedWhileAJobPauses(t *testing.T) {
	for upFor, survives := range map[time.Duration]bool{0: true, testTTL * 3 / 4: true, testTTL: false} {
		run(t, ModeAuto, []string{"latest"}, func(f fixture) {
			f.lookup(RootID, "latest")
			time.Sleep(upFor)
			f.origin.set(down)
			time.Sleep(10 * testTTL)
			if _, err := f.ns.Lookup(f.Context(), RootID, "latest"); (err == nil) != survives {
				f.Errorf("an outage that began %v after the last use: %v", upFor, err)
			}
		})
	}
}
