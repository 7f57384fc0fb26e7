package namespace

import (
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// beginOutage makes the origin hang, and lets the node notice that.
func (f fixture) beginOutage() {
	f.origin.set(down)
	f.origin.state.AwaitOutage(f.Context())
}

func (f fixture) pinAll() { f.ns.src.Pinned = func(string) bool { return true } }

func TestOutageServesExpiredEntries(t *testing.T) {
	run(t, ModeTTL, []string{"d/f", "d/g", "e/f", "e/sub/x"}, func(f fixture) {
		d, e := f.lookup(RootID, "d").ID, f.lookup(RootID, "e").ID
		f.wantList(d, "f", "g")
		file := f.lookup(d, "f").ID
		f.wantExists(e, "f", true)
		f.wantExists(e, "none", false)
		time.Sleep(testTTL / 2)
		f.beginOutage()
		f.origin.Delete("d/g")
		f.origin.Put("d/new", nil)
		time.Sleep(3 * testTTL)

		for range 3 {
			f.takes(0, func() {
				if got := f.lookup(d, "f"); got.ID != file || got.TTL > time.Second {
					f.Errorf("Lookup = %+v, want node %d with a short TTL", got, file)
				}
				f.wantOpen(file, nil)
				f.wantList(d, "f", "g")
				f.wantExists(e, "f", true)
			})
			time.Sleep(time.Minute)
		}
		f.takes(testTimeout, func() { f.wantLookupError(e, "other", objstore.ErrUnavailable) })
		f.wantLookupError(d, "new", objstore.ErrUnavailable) // not in the expired listing
		f.wantLookupError(e, "none", objstore.ErrUnavailable)
		if _, err := f.readDir(e); !IsTransient(err) {
			f.Errorf("first listing during an outage: error = %v", err)
		}
		if n := f.origin.heads.Load() + f.origin.lists.Load(); n > 70 {
			f.Errorf("%d origin requests in five minutes", n)
		}
		if n := f.origin.state.Outages.Load(); n != 1 {
			f.Errorf("Outages = %d, want 1", n)
		}

		f.origin.set(faults{})
		f.wantList(d, "f", "new")
		f.wantExists(d, "new", true)
		f.wantExists(d, "g", false)
	})
}

func TestOutageDoesNotServeInvalidatedEntries(t *testing.T) {
	run(t, ModeTTL, []string{"d/f", "e/f"}, func(f fixture) {
		d, e := f.lookup(RootID, "d").ID, f.lookup(RootID, "e").ID
		f.wantList(d, "f")
		f.lookup(e, "f")
		f.beginOutage()
		if err := f.ns.Invalidate("d/"); err != nil {
			f.Fatal(err)
		}
		f.takes(testTimeout, func() { f.wantLookupError(d, "f", objstore.ErrUnavailable) })
		if _, err := f.readDir(d); !IsTransient(err) {
			f.Errorf("invalidated listing: error = %v", err)
		}
		f.wantExists(e, "f", true)
	})
}

func TestOutageReleasesAllWaiters(t *testing.T) {
	names := numbered("%03d", 100)
	run(t, ModeTTL, names, func(f fixture) {
		f.origin.set(faults{pageSize: 10})
		f.wantList(RootID, names...)
		file := f.lookup(RootID, "000").ID
		time.Sleep(3 * testTTL)
		f.pinAll()
		f.origin.set(down)
		f.takes(detectionTime, func() {
			var wg sync.WaitGroup
			for range 100 {
				wg.Go(func() { f.wantOpen(file, nil) })
				wg.Go(func() { f.wantList(RootID, names...) })
				wg.Go(func() { f.lookup(RootID, "050") })
			}
			time.Sleep(time.Second)
			f.lookup(RootID, "060")
			wg.Wait()
		})
	})
}

func TestDenialIsNotAnOutage(t *testing.T) {
	run(t, ModeTTL, []string{"f"}, func(f fixture) {
		f.lookup(RootID, "f")
		time.Sleep(2 * testTTL)
		f.origin.set(faults{err: objstore.ErrPermission})
		f.wantLookupError(RootID, "f", objstore.ErrPermission)
		f.origin.set(faults{err: objstore.ErrThrottled})
		f.wantLookupError(RootID, "f", objstore.ErrThrottled)
		f.origin.set(faults{err: objstore.ErrPermission})
		f.wantLookupError(RootID, "f", objstore.ErrPermission)
	})
}

func TestOpenModeFailsDuringOutage(t *testing.T) {
	run(t, ModeOpen, []string{"f"}, func(f fixture) {
		file := f.lookup(RootID, "f").ID
		f.origin.set(down)
		f.takes(testTimeout, func() { f.wantOpen(file, objstore.ErrUnavailable) })
		f.takes(testTimeout, func() { f.wantLookupError(RootID, "f", objstore.ErrUnavailable) })
		// Consecutive requests of one lookup share the timeout.
		f.origin.Delete("f")
		f.origin.set(faults{latency: testTimeout * 3 / 4})
		f.takes(testTimeout, func() { f.wantLookupError(RootID, "f", objstore.ErrUnavailable) })
	})
}

func TestStaleResponsesLastOnlyForTheOutage(t *testing.T) {
	for _, mode := range []Mode{ModeTTL, ModeImmutable} {
		run(t, mode, []string{"d/f", "d/new"}, func(f fixture) {
			f.pinAll()
			pinned := objstoretest.NewMem()
			pinned.Put("d/f", []byte("old"))
			f.origin.set(faults{latency: down.latency, stale: pinned})
			f.origin.state.AwaitOutage(f.Context())
			var d, file uint64
			f.takes(0, func() {
				d = f.lookup(RootID, "d").ID
				file = f.lookup(d, "f").ID
				f.wantOpen(file, nil)
				f.wantList(d, "f")
			})
			f.origin.set(faults{})
			f.wantOpen(file, ErrStale)
			f.wantList(d, "f", "new")
		})
	}
}

func TestStaleResponseDoesNotAuthorize(t *testing.T) {
	run(t, ModeTTL, []string{"f"}, func(f fixture) {
		f.ns.src.AuthTTL = func() time.Duration { return time.Minute }
		file := f.lookup(RootID, "f").ID
		f.origin.set(faults{latency: down.latency, stale: f.origin.Mem})
		f.wantOpen(file, objstore.ErrUnavailable)
		if f.ns.TryOpen(file) {
			f.Error("TryOpen skipped authorization")
		}
	})
}

func TestSlowOriginIsNotAnOutage(t *testing.T) {
	for _, latency := range []time.Duration{detectionTime + time.Millisecond, testTimeout / 4} {
		run(t, ModeTTL, []string{"d/a", "e/a"}, func(f fixture) {
			d := f.lookup(RootID, "d").ID
			e := f.lookup(RootID, "e").ID
			f.wantList(d, "a")
			f.wantList(e, "a")
			time.Sleep(5 * testTTL)
			f.origin.Put("d/b", nil)
			f.origin.Put("e/b", nil)
			f.origin.Delete("e/a")
			f.origin.set(faults{latency: latency})
			f.wantList(d, "a", "b")
			f.wantExists(e, "b", true)
			f.wantExists(e, "a", false)
			if n := f.origin.state.Outages.Load(); n != 0 {
				f.Errorf("Outages = %d at a latency of %v, want 0", n, latency)
			}
		})
	}
}

func TestOutageServesNothingOlderThanMaxStale(t *testing.T) {
	run(t, ModeTTL, []string{"f"}, func(f fixture) {
		f.wantList(RootID, "f")
		f.beginOutage()
		time.Sleep(testMaxStale - time.Minute)
		f.wantList(RootID, "f")
		f.wantExists(RootID, "f", true)
		if n := f.origin.state.StaleAnswers.Load(); n < 2 {
			f.Errorf("%d stale answers were counted, want 2 or more", n)
		}
		time.Sleep(time.Minute)
		f.wantLookupError(RootID, "f", objstore.ErrUnavailable)
		if _, err := f.readDir(RootID); !IsTransient(err) {
			f.Errorf("listing: error = %v", err)
		}
	})
}

func TestFailedListingIsNotAnOutage(t *testing.T) {
	run(t, ModeTTL, []string{"f"}, func(f fixture) {
		f.wantList(RootID, "f")
		time.Sleep(2 * testTTL)
		f.origin.set(faults{listErr: objstore.ErrUnavailable})
		if _, err := f.readDir(RootID); !IsTransient(err) {
			f.Errorf("listing: error = %v", err)
		}
	})
}

func TestFailureOfCredentialSourceIsAnOutage(t *testing.T) {
	run(t, ModeTTL, []string{"f"}, func(f fixture) {
		f.wantList(RootID, "f")
		time.Sleep(2 * testTTL)
		f.pinAll()
		f.origin.set(faults{err: objstore.NoVerdict(objstore.ErrCredentials), down: true})
		f.wantExists(RootID, "f", true)
		f.wantList(RootID, "f")
	})
}

func TestStaleAuthAdmitsStaleResponse(t *testing.T) {
	run(t, ModeTTL, []string{"f"}, func(f fixture) {
		f.ns.src.AuthTTL = func() time.Duration { return time.Minute }
		f.ns.src.OutageAuthTTL = testMaxStale
		file := f.lookup(RootID, "f").ID
		f.origin.set(faults{latency: down.latency, stale: f.origin.Mem})
		f.wantOpen(file, nil)
	})
}
