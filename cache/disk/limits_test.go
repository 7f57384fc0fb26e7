package disk

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/evict"
)

// SEMANTICS C6: If a cache directory exceeds its configured size, or leaves too little space or too few inodes free on
// its disk, it evicts enough data within 10 s to meet the limit, with a tolerance of 5%. Unused and expired data (K1)
// is evicted first, then mounted datasets, and pinned datasets last.
//
// A directory holds generated objects of every class, and loses its space in steps of random size.
func TestCacheGivesWayInOrder(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	for _, scarce := range []string{"size", "floor", "inodes"} {
		t.Run(scarce, func(t *testing.T) {
			path := mountSmall(t, "size=32m,nr_inodes=400", 0)
			synctest.Test(t, func(t *testing.T) { squeeze(t, rand.New(rand.NewPCG(seed, 0)), path, scarce) })
		})
	}
}

func squeeze(t *testing.T, rng *rand.Rand, path, scarce string) {
	cfg := testConfig(path)
	cfg.Floor = Floor{Percent: 50, InodePercent: 50}
	if scarce == "size" {
		cfg.Floor = Floor{}
		cfg.SizeBytes = 256 * testBlock
	}
	cfg.Policy = &testPolicy{classes: map[string]evict.Class{"i": evict.Idle, "r": evict.Recent, "p": evict.Pinned}}
	d := openDir(t, cfg)
	b := budget.New()
	d.SetBudget(b)
	saves := b.Open(budget.Admin).Files()
	order := []string{"i/own", "r/own", "m/own", "open/own", "p/own"}
	objects := make([][]content, len(order))
	for i := range 40 {
		rank := i % len(order)
		c := newContent(fmt.Sprint(order[rank], i), 1+rng.IntN(4*testBlock))
		c.store(t, d)
		if order[rank] == "open/own" {
			t.Cleanup(c.acquire(t, d).Release)
		}
		objects[rank] = append(objects[rank], c)
	}
	newContent("m/copy", 8*testBlock).store(t, d)
	start(t, d)
	for files, remain := 0, true; remain; {
		for range 1 + rng.IntN(24) {
			size := testBlock
			switch scarce {
			case "size":
				saves.Force(testBlock, 1)
			case "inodes":
				size = 0
			}
			files++
			if err := os.WriteFile(filepath.Join(path, fmt.Sprint("other", files)), make([]byte, size), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		wasWithin := fullness(t, cfg) <= 1
		pinsLost := d.stats.EvictedPinnedBytes.Load()
		time.Sleep(10 * time.Second)
		synctest.Wait()
		remain = false
		for rank, group := range objects {
			some, all := presence(d, group)
			if remain && !all {
				t.Fatalf("%s lost data while a lower class has some", order[rank])
			}
			remain = remain || some
		}
		if got := fullness(t, cfg); remain && got > 1.05 {
			t.Fatalf("the directory is at %.2f of its limit", got)
		}
		if wasWithin && scarce != "size" && d.stats.EvictedPinnedBytes.Load() > pinsLost {
			t.Fatal("pinned data was evicted above the floor")
		}
	}
	if d.stats.EvictedPinnedBytes.Load() == 0 || fullness(t, cfg) < 0.95 {
		t.Errorf("empty at %.2f of the limit, %d pinned bytes counted", fullness(t, cfg), d.stats.EvictedPinnedBytes.Load())
	}
}

// fullness returns the use of a file system, whose limits are half of its bytes and of its inodes.
func fullness(t *testing.T, cfg Config) float64 {
	s, err := OS{}.Statfs(cfg.Path)
	if err != nil {
		t.Fatal(err)
	}
	bytes := 2 * float64(s.UsedBytes) / float64(s.TotalBytes)
	if cfg.SizeBytes > 0 {
		return bytes
	}
	return max(bytes, 2*float64(s.Inodes-s.FreeInodes)/float64(s.Inodes))
}

// presence reports whether some and whether all blocks of the objects are on the disk.
func presence(d *Dir, objects []content) (some, all bool) {
	all = true
	for _, c := range objects {
		e, err := d.store.entry(c.id)
		some = some || e.Present > 0
		all = all && err == nil && e.Present == e.Total
	}
	return some, all
}

// Eviction starts in time even if a walk takes longer, and takes no pins for want of a full walk.
func TestSlowWalkDoesNotDelayEviction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		cfg := testConfig(memoryDir(t))
		cfg.Policy = &testPolicy{classes: map[string]evict.Class{"p": evict.Pinned}}
		cfg.Floor.Bytes = 1 << 30
		cfg.FS = &faultFS{FS: OS{}, hang: func(_ int, op string) {
			if op == "readdir" {
				time.Sleep(time.Second / 4)
			}
		}, space: func() (Space, error) {
			if full.Load() {
				return Space{}, nil
			}
			return Space{FreeBytes: 2 << 30}, nil
		}}
		d := openDir(t, cfg)
		for i := range 100 {
			newContent(fmt.Sprint([]string{"m/own", "p/own"}[i%2], i), 10).store(t, d)
		}
		full.Store(true)
		start(t, d)
		time.Sleep(10 * time.Second)
		if d.stats.EvictedObjects.Load() == 0 || d.stats.EvictedPinnedBytes.Load() > 0 {
			t.Errorf("evicted %d objects, %d pinned bytes", d.stats.EvictedObjects.Load(), d.stats.EvictedPinnedBytes.Load())
		}
	})
}
