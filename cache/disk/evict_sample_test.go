package disk

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A crowdedDir is a directory with too many files to examine at once.
type crowdedDir struct {
	*Dir
	t        *testing.T
	rng      *rand.Rand
	examined int // owned objects
	saves    *budget.Files
}

func newCrowdedDir(t *testing.T) *crowdedDir {
	shorttest.Skip(t)
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	c := &crowdedDir{t: t, rng: rand.New(rand.NewPCG(seed, 0))}
	cfg := testConfig(memoryDir(t))
	policy := &testPolicy{classes: map[string]evict.Class{"i": evict.Idle, "r": evict.Recent, "p": evict.Pinned}}
	cfg.Policy = watchedPolicy{policy, func(chunk.ObjectID) { c.examined++ }}
	c.Dir = openDir(t, cfg)
	return c
}

func (c *crowdedDir) add(prefix string, count, size int) (objects []content) {
	for range count {
		o := newContent(fmt.Sprint(prefix, c.rng.Uint64()), size)
		o.store(c.t, c.Dir)
		objects = append(objects, o)
	}
	return objects
}

// crash reopens the directory as after a kill, with a size that is the given percentage of its contents.
func (c *crowdedDir) crash(percent int64) {
	cfg := c.cfg
	l := c.space.read()
	cfg.SizeBytes = (l.cached.total.Bytes + l.otherBytes) * percent / 100
	c.files.trim(0, maxIdle)
	c.files.closed = true
	c.release()
	c.Dir = openDir(c.t, cfg)
	c.run[0] = byte(c.rng.Uint32())
	b := budget.New()
	c.SetBudget(b)
	c.saves = b.Open(budget.Admin).Files()
}

func (c *crowdedDir) remaining(objects []content) (n int) {
	for _, o := range objects {
		if _, err := os.Stat(c.store.metaPath(o.id)); err == nil {
			n++
		}
	}
	return n
}

// Even right after a kill, each write of a save examines a bounded number of files. A class loses files only when
// the lower ones are nearly gone, however few files those have, and pins lose nothing.
func TestSavesEvictFromSamples(t *testing.T) {
	c := newCrowdedDir(t)
	classes := [][]content{
		c.add("m/copy", 2, 1<<20),
		c.add("i/own", 3+c.rng.IntN(4), 1<<20),
		c.add("r/own", 1000+c.rng.IntN(2000), 100),
		c.add("m/own", 4000, 100),
	}
	pinned := c.add("p/own", 6000, 100)
	c.saveTotals()
	c.crash(102)
	for c.remaining(classes[3]) > 3000 {
		c.examined = 0
		if err := c.saves.Charge(t.Context(), 512<<10, 0); err != nil {
			t.Fatal(err)
		}
		if c.examined > 7*sampleFiles {
			t.Fatalf("one write examined %d files", c.examined)
		}
		large := c.remaining(classes[0]) + c.remaining(classes[1])
		recent := c.remaining(classes[2])
		mountedLost := c.remaining(classes[3]) < len(classes[3])
		if (large > 0 && recent < len(classes[2])) || (mountedLost && large+recent > int(c.Files())/10) {
			t.Fatalf("a higher class lost files while %d large and %d recent ones remain", large, recent)
		}
	}
	if n := c.remaining(pinned); n < len(pinned) {
		t.Errorf("%d of %d pinned files remain", n, len(pinned))
	}
}

func TestPinDuringASampleIsRespected(t *testing.T) {
	c := newCrowdedDir(t)
	objects := c.add("i/own", 2500, 100)
	c.add("m/own", 2500, 100)
	c.saveTotals()
	policy := &testPolicy{classes: map[string]evict.Class{"i": evict.Idle}}
	examined := 0
	c.cfg.Policy = watchedPolicy{policy, func(chunk.ObjectID) {
		examined++
		if examined == 800 {
			policy.set("i", evict.Pinned)
			c.PolicyChanged()
		}
	}}
	c.crash(100)
	err := c.saves.Charge(t.Context(), 1<<20, 0)
	if n := c.remaining(objects); err != nil || n < len(objects) {
		t.Errorf("%d of %d pinned files remain: %v", n, len(objects), err)
	}
}

// slowRemovalFS is like a file system that discards the blocks of each file that it removes.
type slowRemovalFS struct{ OS }

func (s slowRemovalFS) Remove(name string) error {
	err := s.OS.Remove(name)
	if err == nil {
		time.Sleep(time.Millisecond)
	}
	return err
}

func TestRemovalsOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowdedDir(t)
		c.add("i/own", 5000, 100)
		c.saveTotals()
		c.cfg.FS = slowRemovalFS{}
		c.crash(100)
		start := time.Now()
		if err := c.saves.Charge(t.Context(), 1<<20, 0); err != nil {
			t.Fatal(err)
		}
		removed := c.stats.EvictedObjects.Load()
		if took := time.Since(start); removed == 0 || took.Milliseconds() > removed/4 {
			t.Errorf("%d removals of 1 ms took %v", removed, took)
		}
	})
}

// A save fails only when samples have covered the whole directory.
func TestSaveFindsRareVictimsAmongPins(t *testing.T) {
	c := newCrowdedDir(t)
	pinned := c.add("p/own", 6000, 100)
	rare := c.add("m/own", 2, 100)
	c.saveTotals()
	c.crash(100)
	err := c.saves.Charge(t.Context(), 4<<20, 0)
	if !errors.Is(err, syscall.ENOSPC) || c.remaining(rare) > 0 || c.remaining(pinned) < len(pinned) {
		t.Errorf("%d unpinned and %d pinned files remain: %v", c.remaining(rare), c.remaining(pinned), err)
	}
}

// slowListingFS needs a second to open a subdirectory of objects, so a sample ends after a few of them.
type slowListingFS struct{ OS }

func (s slowListingFS) OpenFile(name string, flag int, perm os.FileMode) (FSFile, error) {
	if filepath.Base(filepath.Dir(name)) == "objects" {
		time.Sleep(time.Second)
	}
	return s.OS.OpenFile(name, flag, perm)
}

// A search that runs out of time has not shown that nothing can be evicted, however small the directory is.
func TestSaveFindsRareVictimsOnASlowDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowdedDir(t)
		victims := c.add("i/own", 10, 200<<10)
		c.add("p/own", 100, 100)
		c.saveTotals()
		c.cfg.FS = slowListingFS{}
		c.crash(100)
		if err := c.saves.Charge(t.Context(), 1500<<10, 0); err != nil {
			t.Errorf("%v; %d victims remain", err, c.remaining(victims))
		}
		c.saves.Force(1500<<10, 0) // Charge would refuse this without a search
		if err := c.saves.MakeRoom(t.Context(), 1500<<10, 0); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("a charge that needs the pinned files: %v", err)
		}
	})
}

func TestPinsGoLastInACrowdedDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowdedDir(t)
		c.add("p/own", 8000, 100)
		rare := slices.Concat(c.add("m/own", 2, 100), c.add("i/own", 1, 100), c.add("m/copy", 1, 100))
		c.saveTotals()
		c.crash(85)
		for round := 0; c.space.read().overLimit; round++ {
			c.reclaimer.work(t.Context())
			if round > 100 || (c.stats.EvictedPinnedBytes.Load() > 0 && c.remaining(rare) > 0) {
				t.Fatalf("round %d: %d unpinned files remain of %d files", round, c.remaining(rare), c.Files())
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
}

// After a kill the saved totals apply at once, and a walk that pauses for other changes corrects them.
func TestSavedTotalsAreCorrectedInSteps(t *testing.T) {
	c := newCrowdedDir(t)
	objects := c.add("m/own", 6000, 100)
	c.saveTotals()
	saved, _ := c.Usage()
	c.add("p/own", 100, 100)
	pinned, _ := c.Usage()
	pinned -= saved
	c.crash(200)
	if used, _ := c.Usage(); used != saved || !c.UsageKnown() {
		t.Fatalf("%d bytes are used after the restart, want %d", used, saved)
	}
	for round := 0; c.space.read().estimated; round++ {
		c.examined = 0
		c.reclaimer.work(t.Context())
		if c.examined > sampleFiles || round > 20 {
			t.Fatalf("round %d examined %d files", round, c.examined)
		}
		c.add("m/own", 200, 100)
		for range 200 {
			c.reclaimer.evict(victim(objects[c.rng.IntN(len(objects))].id))
		}
	}
	checkAccounting(t, c.Dir)
	if got := c.space.read().pinned.Bytes; got != pinned {
		t.Errorf("%d bytes are pinned, want %d", got, pinned)
	}
}

func TestRunSavesTotals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowdedDir(t)
		start(t, c.Dir)
		synctest.Wait()
		c.add("m/own", maxExactFiles+1, 100)
		time.Sleep(probeEvery)
		synctest.Wait()
		if text, err := c.store.readSmall(totalsName); text != formatClean(c.space.read().cached) {
			t.Errorf("the saved totals are %q: %v", text, err)
		}
	})
}

func TestLargeSetKeepsTheLargest(t *testing.T) {
	s := make(largeSet)
	largest := chunk.Object{Key: "largest"}.ID()
	s.update(largest, 1<<40)
	for i := range int64(5 * maxLarge) {
		s.update(chunk.Object{Size: i}.ID(), 1<<20+i)
	}
	if len(s) != maxLarge || s[largest] == 0 {
		t.Errorf("%d members; the largest has %d bytes", len(s), s[largest])
	}
	for range 10 {
		if !slices.Contains(s.draw(sampleLarge), largest) {
			t.Fatal("a sample lacks the object that takes nearly all the space")
		}
	}
}
