package namespace

import (
	"context"
	"fmt"
	"path"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// runGrowing runs a test with the default TTL, while perSecond files with the given names are uploaded.
func runGrowing(t *testing.T, mode Mode, keys []string, perSecond int, name func(int) string, test func(fixture)) {
	run(t, mode, keys, func(f fixture) {
		f.ns.src.maxAge = Consistency{Mode: mode}.policy()
		f.origin.set(faults{latency: 20 * time.Millisecond})
		stop := f.repeat(time.Second/time.Duration(perSecond), func(i int) { f.origin.Put(name(i), fmt.Append(nil, i)) })
		defer stop()
		time.Sleep(time.Second + time.Duration(1+newRand(t).IntN(5000))*time.Millisecond)
		test(f)
	})
}

// repeat calls action in the background, with a pause before each call.
func (f fixture) repeat(pause time.Duration, action func(round int)) (stop func()) {
	ctx, cancel := context.WithCancel(f.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for i := 0; backoff.Sleep(ctx, pause) == nil; i++ {
			action(i)
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// listPath returns the entries of a directory other than the root.
func (f fixture) listPath(dir string) []DirEntry {
	entries, err := f.readDir(f.lookupPath(dir).ID)
	if err != nil {
		f.Errorf("list %s: %v", dir, err)
	}
	return entries
}

// statTree is like os.walk with isfile in Python. It returns the paths of the files.
func (f fixture) statTree(dir string) (files []string) {
	for _, e := range f.listPath(dir) {
		name := path.Join(dir, e.Name)
		if f.lookupPath(name).Kind == tree.Dir {
			files = append(files, f.statTree(name)...)
		} else {
			files = append(files, name)
		}
	}
	return files
}

func (f fixture) openPath(name string) {
	for err := ErrStale; err == ErrStale; {
		id := f.lookupPath(name).ID
		if id == 0 {
			f.Errorf("%s is missing", name)
			return
		}
		if f.ns.TryOpen(id) {
			return
		}
		err = f.ns.CheckOpen(f.Context(), id, nil)
	}
}

// cost returns the number of requests during an action, and their price in GET requests.
func (f fixture) cost(action func()) (requests int64, price float64) {
	f.origin.heads.Store(0)
	f.origin.lists.Store(0)
	action()
	heads := f.origin.heads.Load()
	lists := f.origin.lists.Load()
	return heads + lists, float64(heads) + 12.5*float64(lists)
}

// pricePerOpen opens random files for over two TTLs, at 100 a second.
func (f fixture) pricePerOpen(files []string) float64 {
	const opens, batch = 13_000, 10
	rng := newRand(f.T)
	_, price := f.cost(func() {
		for range opens / batch {
			for range batch {
				f.openPath(files[rng.IntN(len(files))])
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
	return price / opens
}

func images(dirs, files int) (keys []string) {
	for i := range dirs * files {
		keys = append(keys, fmt.Sprintf("data/c%02d/%05d.jpg", i%dirs, i))
	}
	return keys
}

func TestWalkAndEpochOfGrowingDataset(t *testing.T) {
	shorttest.Skip(t)
	name := func(i int) string { return fmt.Sprintf("data/c%02d/new-%d.jpg", i%50, i) }
	t.Run("images", func(t *testing.T) { testWalkAndEpoch(t, images(50, 40), name) })
	for _, label := range []string{".json", ".txt", ".xml"} {
		labeled := func(i int) string {
			return fmt.Sprintf("data/c%02d/%05d%s", i/2%50, i/2, []string{".jpg", label}[i%2])
		}
		var keys []string
		for i := range 2000 {
			keys = append(keys, labeled(i))
		}
		t.Run(label, func(t *testing.T) {
			testWalkAndEpoch(t, keys, func(i int) string { return labeled(len(keys) + i) })
		})
	}
}

func testWalkAndEpoch(t *testing.T, keys []string, name func(int) string) {
	runGrowing(t, ModeAuto, keys, 20, name, func(f fixture) {
		var files []string
		requests, _ := f.cost(func() { files = f.statTree("data") })
		price := f.pricePerOpen(files)
		f.Logf("the walk took %d requests, and an open cost %.3f", requests, price)
		if len(files) <= 2000 || requests > 70 || price > 0.1 {
			f.Errorf("found %d files; want over 2,000, with at most 70 requests and a price of 0.1", len(files))
		}
	})
}

func TestListingOfGrowingDatasetStaysCached(t *testing.T) {
	name := func(i int) string { return fmt.Sprintf("data/c00/9%05d.jpg", i) }
	runGrowing(t, ModeAuto, images(1, 3000), 2, name, func(f fixture) {
		f.listPath("data/c00")
		requests, _ := f.cost(func() {
			for range 10 {
				time.Sleep(500 * time.Millisecond)
				f.listPath("data/c00")
			}
		})
		if requests > 0 {
			f.Errorf("ten listings took %d requests", requests)
		}
	})
}

func TestPollingCostsOtherReadersLittle(t *testing.T) {
	shorttest.Skip(t)
	list := func(f fixture) { f.listPath("in") }
	readBoth := func(f fixture) {
		f.openPath("in/status0")
		f.openPath("in/status1")
	}
	for _, tt := range []struct {
		mode   Mode
		format string
		names  int
		poll   func(fixture)
	}{
		{ModeAuto, "in/%d.jpg", 1e6, list},
		{ModeAuto, "in/step-%d.done", 1e6, list},
		{ModeAuto, "in/step-%d/model.pt", 1e6, list},
		{ModeTTL, "in/status%d", 2, readBoth},
	} {
		files := images(50, 40)
		name := func(i int) string { return fmt.Sprintf(tt.format, i%tt.names) }
		runGrowing(t, tt.mode, files, 2, name, func(f fixture) {
			f.statTree("data")
			stop := f.repeat(time.Second, func(int) { tt.poll(f) })
			defer stop()
			price := f.pricePerOpen(files)
			f.Logf("%s: an open cost %.3f", tt.format, price)
			if price > 0.1 {
				f.Error("want at most 0.1")
			}
		})
	}
}

// A writer replaces a file and then adds another, which a program notices while the first is still cached.
func TestOnlyUnopenedSamplesLeaveMetadataCached(t *testing.T) {
	for _, tt := range []struct {
		added, beside string
		others, size  int
		sought        bool
		isSample      bool
	}{
		{added: "d/abandoned7.jpg", beside: "d/%d.jpg", others: 300, size: 9, isSample: true},
		{added: "d/9f3c.json", beside: "d/%d.json", others: 300, size: 9, isSample: true},
		{added: "d/900.JPEG", beside: "d/%d.JPEG", others: 300, size: 9, isSample: true},
		{added: "d/900.npy", beside: "d/%d.npy", others: 300, size: 9, isSample: true},
		{added: "d/00250", beside: "d/%05d", others: 250, size: 9},
		{added: "d/done/00250", beside: "d/done/%05d", others: 250, size: 9},
		{added: "d/done/00250.txt", beside: "d/done/%05d.txt", others: 250, size: 9},
		{added: "d/00250.deltacommit", beside: "d/%05d.deltacommit", others: 250, size: 9},
		{added: "d/900.jpg", beside: "d/%d.jpg", others: 100, size: 9},
		{added: "d/900.jpg", beside: "d/%d.jpg", others: 300, size: 9, sought: true},
		{added: "d/900.jpg", beside: "d/%d.jpg", others: 300},
		{added: "d/900.jpg", beside: "d/%d.jpg", others: 300, size: objstore.LinkBytes},
		{added: "d/900.jpg", beside: "d/%d.jpg", others: 300, size: objstore.SmallObjectBytes + 1},
		{added: "d/7.jpg", beside: "d/%d.jpg", others: 300, size: 9},
		{added: "d/last.jpg", beside: "d/%d.jpg", others: 300, size: 9},
		{added: "d/checkpoint-2.pt", beside: "d/emb%d.pt", others: 300, size: 9},
		{added: "d/index2.json", beside: "d/%d.json", others: 300, size: 9},
		{added: "d/step-900.done", beside: "d/step-%d.done", others: 300, size: 9},
		{added: "d/manifest-v900.json", beside: "d/manifest-v%d.json", others: 300, size: 9},
		{added: "d/step-900/_SUCCESS", beside: "d/step-%d/_SUCCESS", others: 300, size: 9},
	} {
		for call, notice := range map[string]func(fixture){
			"listing": func(f fixture) { f.listPath(path.Dir(tt.added)) },
			"stat":    func(f fixture) { f.lookupPath(tt.added) },
		} {
			keys := slices.Concat(numbered(tt.beside, tt.others), []string{"model", path.Dir(tt.added) + "/old"})
			run(t, ModeAuto, keys, func(f fixture) {
				f.statTree("d")
				if tt.sought {
					f.lookupPath(tt.added)
				}
				time.Sleep(2 * testTTL)
				f.lookupPath("model")
				time.Sleep(time.Second)
				f.origin.Put("model", []byte("new"))
				f.origin.Put(tt.added, make([]byte, tt.size))
				notice(f)
				if cached := f.lookupPath("model").Size == 1; cached != tt.isSample {
					f.Errorf("%+v: after a %s, the old version is cached = %t", tt, call, cached)
				}
				f.openPath(tt.added)
				if f.lookupPath("model").Size == 1 {
					f.Errorf("%+v: the old version is cached after a %s and an open", tt, call)
				}
			})
		}
	}
}

func TestFailedLookupsAffectOnlyWhatWasSought(t *testing.T) {
	run(t, ModeAuto, []string{"d/0.jpg"}, func(f fixture) {
		f.listPath("d")
		for _, name := range append(numbered("d/%d.txt", 60_000), "new/1.jpg") {
			f.lookupPath(name)
		}
		for key, want := range map[string]bool{"d/1.txt": true, "new/1.jpg": true, "d/1.jpg": false} {
			if got := f.ns.src.samples.wasSought(key); got != want {
				f.Errorf("%s was sought = %t", key, got)
			}
		}
	})
}

func TestWalkIsCheapAnHourAfterManyFailedLookups(t *testing.T) {
	for _, pause := range []time.Duration{time.Minute, time.Hour} {
		run(t, ModeAuto, append(images(50, 40), "other/a"), func(f fixture) {
			f.ns.src.maxAge = Consistency{Mode: ModeAuto}.policy()
			f.listPath("other")
			for _, name := range numbered("other/%d.jpg", 30_000) {
				f.lookupPath(name)
			}
			time.Sleep(pause)
			f.origin.set(faults{latency: 20 * time.Millisecond})
			stop := f.repeat(50*time.Millisecond, func(i int) {
				f.origin.Put(fmt.Sprintf("data/c%02d/new-%d.jpg", i%50, i), []byte("x"))
			})
			defer stop()
			time.Sleep(3 * time.Second)
			requests, _ := f.cost(func() { f.statTree("data") })
			f.Logf("after %v, the walk took %d requests", pause, requests)
			if isCheap := requests <= 70; isCheap != (pause == time.Hour) {
				f.Error("want at most 70 once the lookups are forgotten, and more before")
			}
		})
	}
}

func TestFailedLookupsAreRememberedForHalfAnHour(t *testing.T) {
	run(t, ModeAuto, []string{"d/a"}, func(f fixture) {
		rng := newRand(t)
		names := numbered("d/%d.jpg", 5)
		polled := make(map[string]time.Time)
		for range 500 {
			name := names[rng.IntN(len(names))]
			age := time.Since(polled[name])
			sought := f.ns.src.samples.wasSought(name)
			if (age <= 30*time.Minute && !sought) || (age >= time.Hour && sought) {
				f.Fatalf("%v after its last lookup, %s was sought = %t", age, name, sought)
			}
			f.lookupPath(name)
			polled[name] = time.Now()
			time.Sleep(time.Duration(rng.ExpFloat64() * float64(15*time.Minute)))
		}
	})
}
