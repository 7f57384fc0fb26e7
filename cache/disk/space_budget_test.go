package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// allocatedUnder returns the space of a directory and everything in it.
func allocatedUnder(t *testing.T, path string) (total int64) {
	t.Helper()
	err := filepath.WalkDir(path, func(name string, _ fs.DirEntry, err error) error {
		st, statErr := OS{}.Stat(name)
		total += st.Used
		return errors.Join(err, statErr)
	})
	if err != nil {
		t.Fatal(err)
	}
	return total
}

// offerAll tries to store every block of c.
func (c content) offerAll(t *testing.T, d *Dir) {
	t.Helper()
	f := c.acquire(t, d)
	defer f.Release()
	if err := f.PutRun(c.blocks(small)); err != nil && !errors.Is(err, ErrNotAdmitted) {
		t.Fatal(err)
	}
}

func (c content) isCached(d *Dir) bool {
	f, err := d.Find(c.id)
	if err != nil {
		return false
	}
	defer f.Release()
	return f.Complete() && !f.Overflows()
}

// Objects of all classes, state files and charged files together stay within 5% of the size. A charge that
// the budget grants always finds room, and never at the expense of pinned data.
func TestAllFilesStayWithinSize(t *testing.T) {
	shorttest.Skip(t)
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	cfg := testConfig(t.TempDir())
	cfg.SizeBytes = (128 + rng.Int64N(128)) * testBlock
	cfg.Policy = &testPolicy{classes: map[string]evict.Class{"p": evict.Pinned, "i": evict.Idle, "r": evict.Recent}}
	d := openDir(t, cfg)
	b := budget.New()
	d.SetBudget(b)
	files := b.Open("tenant").Files()
	pinned := newContent("p/own", int(cfg.SizeBytes/4))
	pinned.store(t, d)
	var sizes []int64
	for step := range 400 {
		size := 1 + rng.IntN(1<<(10+rng.IntN(11)))
		name := filepath.Join(cfg.Path, fmt.Sprint("staged", len(sizes)))
		var err error
		switch n := rng.IntN(10); {
		case n < 6:
			prefix := []string{"m/own", "m/own", "m/copy", "i/own", "r/own", "m/mix"}[n]
			newContent(fmt.Sprint(prefix, step), size).offerAll(t, d)
			d.reclaimer.work(t.Context())
		case n == 6:
			err = d.WriteState("state", make([]byte, size/64)) // state files evict nothing, so they must fit in the 5%
		case n == 7 && len(sizes) > 0:
			last := len(sizes) - 1
			err = os.Remove(filepath.Join(cfg.Path, fmt.Sprint("staged", last)))
			files.Release(sizes[last], 1)
			sizes = sizes[:last]
		default:
			err = files.Charge(t.Context(), budget.Allocated(int64(size)), 1)
			if err == nil {
				sizes = append(sizes, budget.Allocated(int64(size)))
				err = os.WriteFile(name, make([]byte, size), 0o600)
			}
		}
		if err != nil && !errors.Is(err, budget.ErrExhausted) {
			t.Fatalf("step %d: %v", step, err)
		}
		if used := allocatedUnder(t, cfg.Path); used > cfg.SizeBytes*105/100 {
			t.Fatalf("step %d: the directory takes %d bytes, its size is %d", step, used, cfg.SizeBytes)
		}
	}
	if !pinned.isCached(d) || d.stats.EvictedObjects.Load() == 0 {
		t.Errorf("pinned data cached: %t, %d objects evicted", pinned.isCached(d), d.stats.EvictedObjects.Load())
	}
	checkAccounting(t, d)
}

// Other programs have filled the disk. Saves go on down to their own floor, and take nothing from pins.
func TestSavesHaveALowerFloor(t *testing.T) {
	const percent = 100 * testBlock
	for _, tt := range []struct{ floor, free, saveFloor int64 }{
		{20, 21, 16}, {20, 17, 16}, {20, 16, 16}, {20, 12, 16}, {50, 18, 16}, {10, 11, 5}, {10, 7, 5},
	} {
		var free atomic.Int64
		free.Store(100 * percent)
		cfg := testConfig(t.TempDir())
		cfg.Floor = Floor{Percent: float64(tt.floor)}
		cfg.Policy = &testPolicy{classes: map[string]evict.Class{"p": evict.Pinned}}
		cfg.FS = &faultFS{FS: OS{}, space: func() (Space, error) {
			return Space{TotalBytes: 100 * percent, FreeBytes: free.Load()}, nil
		}}
		d := openDir(t, cfg)
		b := budget.New()
		d.SetBudget(b)
		pinned := newContent("p/own", testBlock)
		pinned.store(t, d)
		mounted := newContent("m/own", 8*testBlock)
		mounted.store(t, d)
		free.Store(tt.free * percent)
		d.space.expire()
		b.UpdateDiskLimit()

		files := b.Open(budget.Admin).Files()
		var saved int64
		for files.Charge(t.Context(), testBlock, 0) == nil {
			saved += testBlock
			free.Add(-testBlock)
			d.space.expire()
		}
		if room := max(0, tt.free-tt.saveFloor) * percent; saved > room || saved < room*3/4 {
			t.Errorf("%+v: saved %d bytes, with room for %d", tt, saved, room)
		}
		d.reclaimer.overLimitAt = time.Now().Add(-pinGrace)
		d.reclaimer.work(t.Context())
		if mounted.isCached(d) || pinned.isCached(d) != (tt.free > tt.floor) {
			t.Errorf("%+v: mounted data is cached: %t; pinned data: %t", tt, mounted.isCached(d), pinned.isCached(d))
		}
	}
}

// Mounted data gives way to a large file but not to a small one. Pinned data never does.
func TestWhatGivesWayToCharges(t *testing.T) {
	d, p := protectedDir(t, 128, 16)
	b := budget.New()
	d.SetBudget(b)
	files := b.Open(budget.Admin).Files()
	charge := func(blocks int64) (evicted int64, err error) {
		before := d.stats.EvictedBytes.Load()
		err = files.Charge(t.Context(), blocks*testBlock, 1)
		d.reclaimer.work(t.Context())
		return (d.stats.EvictedBytes.Load() - before) / testBlock, err
	}
	if evicted, err := charge(4); err != nil || evicted > 0 {
		t.Errorf("a small file evicted %d blocks: %v", evicted, err)
	}
	if evicted, err := charge(30); err != nil || evicted < 30 {
		t.Errorf("a large file evicted %d blocks: %v", evicted, err)
	}
	p.set("a", evict.Pinned)
	d.PolicyChanged()
	d.reclaimer.pinWalkAfter = time.Time{}
	if evicted, err := charge(45); evicted > 0 || (!errors.Is(err, syscall.ENOSPC) && !errors.Is(err, budget.ErrExhausted)) {
		t.Errorf("a file that does not fit beside pinned data evicted %d blocks: %v", evicted, err)
	}
	if _, limit := b.Usage(budget.DiskBytes); limit > 80*testBlock {
		t.Errorf("the limit of %d blocks includes pinned data", limit/testBlock)
	}
}

// An open object that fills the cache gives way to a charge, unless it is pinned.
func TestOpenObjectsGiveWayToCharges(t *testing.T) {
	for _, tc := range []struct {
		key      string
		missing  int // blocks that are never stored
		givesWay bool
	}{
		{"a/own", 1, true},
		{"a/copy", 1, true},
		{"p/own", 1, false},
		{"a/own", 0, true},
		{"p/own", 0, false},
	} {
		cfg := testConfig(t.TempDir())
		cfg.SizeBytes = 64 * testBlock
		cfg.Policy = &testPolicy{classes: map[string]evict.Class{"p": evict.Pinned}}
		d := openDir(t, cfg)
		b := budget.New()
		d.SetBudget(b)
		const stored = 52
		c := newContent(tc.key, (stored+tc.missing)*testBlock)
		f := c.acquire(t, d)
		for _, block := range c.blocks(small)[:stored] {
			if err := f.Put(block); err != nil {
				t.Fatal(err)
			}
		}
		err := b.Open("tenant").Files().Charge(t.Context(), 20*testBlock, 1)
		left := f.PresentBlocks()
		if (err == nil) != tc.givesWay || (left < stored) != tc.givesWay || (tc.missing > 0 && left < stored-20) {
			t.Errorf("%+v: %d of %d blocks remain, and the charge returned %v", tc, left, stored, err)
		}
		f.Release()
		checkAccounting(t, d)
	}
}

// Owned objects leave inodes for relaying, and copies leave the floor.
func TestRelayReserveCoversInodes(t *testing.T) {
	shorttest.Skip(t)
	cfg := testConfig(mountSmall(t, "size=64m,nr_inodes=2000", 0))
	cfg.Floor.InodePercent = 10
	cfg.Policy = &testPolicy{}
	d := openDir(t, cfg)
	var owned []content
	for i := range 2000 {
		c := newContent(fmt.Sprint("a/own", i), 10)
		c.offerAll(t, d)
		if c.isCached(d) {
			owned = append(owned, c)
		}
	}
	for i := range 300 {
		d.reclaimer.work(t.Context())
		newContent(fmt.Sprint("a/copy", i), 2*testBlock).store(t, d)
		if space, err := (OS{}).Statfs(cfg.Path); err != nil || space.FreeInodes < 200 {
			t.Fatalf("%d inodes are free, want 200: %v", space.FreeInodes, err)
		}
	}
	for _, c := range owned {
		if !c.isCached(d) {
			t.Fatalf("%s was evicted", c.obj.Key)
		}
	}
	if len(owned) < 1400 {
		t.Errorf("only %d owned objects fit", len(owned))
	}
}

// Copies that were in use during the latest walk still give way before mounted data.
func TestChargeLooksForCopiesAgain(t *testing.T) {
	d, _ := protectedDir(t, 128, 16)
	b := budget.New()
	d.SetBudget(b)
	c := newContent("a/copy", 15*testBlock)
	f := c.acquire(t, d)
	c.putAll(t, f)
	d.reclaimer.work(t.Context())
	f.Release()
	before, _ := d.Capacity()
	err := b.Open(budget.Admin).Files().Charge(t.Context(), 6*testBlock, 1)
	if owned, _ := d.Capacity(); err != nil || owned < before {
		t.Errorf("%d of %d owned bytes remain: %v", owned, before, err)
	}
}

// A watchedPolicy calls its function whenever an object is classified, as in a walk.
type watchedPolicy struct {
	*testPolicy
	classified func(chunk.ObjectID)
}

func (p watchedPolicy) Classify(obj chunk.Object, id chunk.ObjectID) (evict.Class, int64) {
	p.classified(id)
	return p.testPolicy.Classify(obj, id)
}

// dirWithLargeCopy returns a full directory in which one copy takes far more than the relay reserve. The
// directory calls visit with the copy and with each owned object that a walk finds.
func dirWithLargeCopy(t *testing.T, visit func(*Dir, content, chunk.ObjectID)) (*Dir, *budget.Files) {
	d, policy := protectedDir(t, 128, 2)
	b := budget.New()
	d.SetBudget(b)
	files := b.Open(budget.Admin).Files()
	if err := files.Charge(t.Context(), 20*testBlock, 1); err != nil {
		t.Fatal(err)
	}
	files.Release(20*testBlock, 1)
	c := newContent("a/copy", 30*testBlock)
	c.store(t, d)
	d.cfg.Policy = watchedPolicy{policy, func(id chunk.ObjectID) { visit(d, c, id) }}
	return d, files
}

func TestChargeEvictsACopyThatIsUsedDuringEachWalk(t *testing.T) {
	d, files := dirWithLargeCopy(t, func(d *Dir, c content, _ chunk.ObjectID) { c.acquire(t, d).Release() })
	before, _ := d.Capacity()
	err := files.Charge(t.Context(), 16*testBlock, 1)
	if owned, _ := d.Capacity(); err != nil || owned < before {
		t.Errorf("%d of %d owned bytes remain: %v", owned, before, err)
	}
}

func TestChargeFindsRoomBesideACopyThatIsOpenOnlyDuringWalks(t *testing.T) {
	var open []*File
	closeAll := func() {
		for _, f := range open {
			f.Release()
		}
		open = nil
	}
	defer closeAll()
	_, files := dirWithLargeCopy(t, func(d *Dir, c content, visited chunk.ObjectID) {
		if visited[0] <= c.id[0] { // the order of a walk
			open = append(open, c.acquire(t, d))
		} else {
			closeAll()
		}
	})
	if err := files.Charge(t.Context(), 16*testBlock, 1); err != nil {
		t.Error(err)
	}
}

// Many new mounts ask for space at once. If each searched for victims, a save would wait for all of them.
func TestConcurrentChargesShareTheirWalks(t *testing.T) {
	const charges = 60
	d, policy := protectedDir(t, 128, 16)
	b := budget.New()
	d.SetBudget(b)
	c := newContent("a/copy", int(d.space.read().free.Bytes-2*testBlock))
	f := c.acquire(t, d)
	defer f.Release()
	c.putAll(t, f)
	d.cfg.Policy = watchedPolicy{policy, func(chunk.ObjectID) { time.Sleep(100 * time.Microsecond) }}
	before := d.stats.Walks.Load()
	var wg sync.WaitGroup
	for range charges {
		wg.Go(func() {
			if err := b.Open(budget.Admin).Files().Charge(t.Context(), testBlock/8, 0); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if walks := d.stats.Walks.Load() - before; walks > 3*copyRounds {
		t.Errorf("%d charges took %d walks", charges, walks)
	}
}

// A full cache can make room only by evicting. A save must outlast a pause of the disk, as on a local file system.
func TestChargeWaitsForAPausedDisk(t *testing.T) {
	for _, pause := range []time.Duration{5 * time.Second, 40 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			d, _ := protectedDir(t, 128, 16)
			b := budget.New()
			d.SetBudget(b)
			files := b.Open(budget.Admin).Files()
			for range maxHung {
				d.noteHang("remove")
			}
			defer time.AfterFunc(pause, d.probe).Stop()

			start := time.Now()
			err := files.Charge(t.Context(), 30*testBlock, 1)
			var want error
			if pause > maxPause {
				want = ErrDown
			}
			if waited := time.Since(start); !errors.Is(err, want) || waited > min(pause, maxPause)+time.Second {
				t.Errorf("a pause of %v: Charge returned %v after %v, want %v", pause, err, waited, want)
			}
			if waiting := d.space.read().waiting; waiting != (Amount{}) {
				t.Errorf("a pause of %v: %v is still set aside for the charge", pause, waiting)
			}
		})
	}
}

// The time after which a dead disk fails a save does not grow with the number of cached files.
func TestChargeDoesNotSearchADeadDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := protectedDir(t, 128, 16)
		d.space.cached.total.Inodes = 10_000_000
		for range maxHung {
			d.noteHang("remove")
		}
		start := time.Now()
		for range 8 {
			if err := (budgetDisk{d}).MakeRoom(t.Context(), 30*testBlock, 1); !errors.Is(err, ErrDown) {
				t.Fatalf("MakeRoom returned %v, want ErrDown", err)
			}
		}
		if waited := time.Since(start); waited > maxPause+time.Second {
			t.Errorf("eight writers waited for %v", waited)
		}
	})
}

func (p watchedPolicy) ClassifyStored(obj chunk.Object, id chunk.ObjectID, _ int64) (evict.Class, int64) {
	return p.Classify(obj, id)
}
