package cache

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A memoryPolicy owns the keys DIR/own* and classifies them by DIR.
type memoryPolicy struct {
	mu      sync.Mutex
	classes map[string]evict.Class
	left    int64 // remaining quota in bytes
}

func (p *memoryPolicy) Owns(obj chunk.Object, _ chunk.ObjectID, _ uint32) bool {
	return strings.Contains(obj.Key, "/own")
}

func (p *memoryPolicy) HandsOver(chunk.Object, chunk.ObjectID, uint32) bool { return false }

func (p *memoryPolicy) Classify(obj chunk.Object, _ chunk.ObjectID) (evict.Class, int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	dir, _, _ := strings.Cut(obj.Key, "/")
	return p.classes[dir], 0
}

func (p *memoryPolicy) StandsIn(chunk.Object, chunk.ObjectID, uint32) bool { return false }

func (p *memoryPolicy) Admits(_ chunk.Object, _ chunk.ObjectID, n int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n > p.left {
		return false
	}
	p.left -= n
	return true
}

// A memoryFixture is a cache without a disk.
type memoryFixture struct {
	*fixture
	p       *memoryPolicy
	objects map[string]chunk.Object
	data    map[string][]byte
}

func newMemoryFixture(t *testing.T, buffers int) *memoryFixture {
	r := &memoryFixture{p: &memoryPolicy{left: 1 << 40, classes: map[string]evict.Class{
		"pin": evict.Pinned, "epoch": evict.Protected, "lru": evict.Recent, "idle": evict.Idle, "none": evict.NoStore}},
		objects: make(map[string]chunk.Object), data: make(map[string][]byte)}
	r.fixture = newFixture(t, buffers, func(c *Config) { c.Disk, c.Memory = nil, r.p })
	return r
}

// read reads the one-block objects [from, to) of dir and returns the number of blocks fetched.
func (r *memoryFixture) read(t *testing.T, dir string, from, to int) int {
	t.Helper()
	before := r.origin.Bytes()
	for i := from; i < to; i++ {
		key := fmt.Sprintf("%s/own%03d", dir, i)
		if _, ok := r.objects[key]; !ok {
			r.objects[key], r.data[key] = r.put(key, block)
		}
		f := r.open(t, r.objects[key])
		for off := 0; off < block; off += block / 8 {
			wantRead(t, f, r.data[key], off, block/8)
		}
		f.Close()
	}
	return int(r.origin.Bytes()-before) / block
}

// A node without disks applies the eviction classes to its memory.
func TestMemoryEvictionClasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newMemoryFixture(t, 128)
		defer r.shutdown(t)
		if got := OwnedCapacity(r.arena); got != 48 || r.pages.fixed != 64 {
			t.Fatalf("%d blocks of %d are kept", got, r.pages.fixed)
		}
		for _, step := range []struct {
			what     string
			dir      string
			from, to int
			origin   int // blocks fetched
		}{
			{"first epoch at half capacity", "epoch", 0, 96, 96},
			{"first half is retained", "epoch", 0, 48, 0},
			{"idle data", "idle", 0, 60, 60},
			{"LRU data", "lru", 0, 60, 60},
			{"no-store data", "none", 0, 60, 60},
			{"first half is still retained", "epoch", 0, 48, 0},
			{"pinned data displaces it", "pin", 0, 30, 30},
			{"pinned data is retained", "pin", 0, 30, 0},
			{"remainder is retained", "epoch", 30, 48, 0},
		} {
			if got := r.read(t, step.dir, step.from, step.to); got != step.origin {
				t.Errorf("%s: the origin sent %d blocks, want %d", step.what, got, step.origin)
			}
		}
		if r.HasMemorySpace() {
			t.Error("HasMemorySpace = true, want false")
		}

		r.p.mu.Lock()
		r.p.classes["epoch"], r.p.classes["pin"] = evict.Idle, evict.Idle // the mount and the pin have ended
		r.p.mu.Unlock()
		r.PolicyChanged()
		if got := r.read(t, "lru", 100, 200); got != 100 {
			t.Errorf("the origin sent %d cold blocks, want 100", got)
		}
		if got := r.read(t, "lru", 152, 200); got != 0 {
			t.Errorf("%d of the 48 most recent blocks were evicted", got)
		}
		if got := r.pages.owned; got != 48 {
			t.Errorf("%d blocks are kept", got)
		}

		r.p.mu.Lock()
		r.p.classes["pin"], r.p.left = evict.Pinned, 5*block // set a quota
		r.p.mu.Unlock()
		r.read(t, "pin", 100, 150)
		if got := r.read(t, "pin", 100, 105); got != 0 {
			t.Errorf("%d blocks within the quota were not kept", got)
		}
		seen := 0
		stop := errors.New("enough")
		if err := r.EachInMemory(func(m InMemory) error {
			if len(m.Blocks) != 1 || m.ID != m.Object.ID() {
				t.Errorf("%+v", m)
			}
			seen++
			if seen == 60 {
				return stop
			}
			return nil
		}); err != stop {
			t.Errorf("%d objects visited: %v", seen, err)
		}
	})
}

// Small reads must not refetch blocks when pinned data fills a small arena.
func TestSmallArena(t *testing.T) {
	for _, buffers := range []int{4, 8, 16} {
		synctest.Test(t, func(t *testing.T) {
			r := newMemoryFixture(t, buffers)
			defer r.shutdown(t)
			r.read(t, "pin", 0, 20)
			if got, most := r.read(t, "epoch", 0, 20), 20; buffers >= 8 && got != most {
				t.Errorf("%d buffers: the origin sent %d blocks, want each once: %d", buffers, got, most)
			}
		})
	}
}

func TestFullMemoryTakesNewData(t *testing.T) {
	for _, tt := range []struct {
		pause     time.Duration
		downloads int
	}{{time.Minute, 3}, {2 * time.Hour, 1}} {
		synctest.Test(t, func(t *testing.T) {
			r := newMemoryFixture(t, 128)
			defer r.shutdown(t)
			r.cfg.ProtectFor, r.cfg.History = time.Hour, evict.NewHistory(1<<20, time.Hour)
			r.read(t, "epoch", 0, 48)
			fetched := 0
			for range 5 {
				time.Sleep(tt.pause)
				fetched += r.read(t, "epoch", 100, 130)
			}
			// The last files of the second epoch can stay among the copies.
			if fetched > 30*tt.downloads || fetched <= 30*(tt.downloads-1) {
				t.Errorf("%+v: the origin sent %d blocks for 30 files", tt, fetched)
			}
		})
	}
}
