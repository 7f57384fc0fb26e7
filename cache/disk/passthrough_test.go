package disk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
)

// mapLikeKernel maps a backing file through a description of its own, which it closes, as FUSE
// passthrough does.
func mapLikeKernel(t *testing.T, backing *os.File, size int) []byte {
	t.Helper()
	file, err := os.Open(fmt.Sprint("/proc/self/fd/", backing.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	mapped, err := unix.Mmap(int(file.Fd()), 0, size, unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		t.Fatal(err)
	}
	return mapped
}

func reviewNow(d *Dir) {
	d.reclaimer.reviewAfter = time.Time{}
	d.reclaimer.work(context.Background())
}

// A hoard is what hostile tenants keep open or mapped.
type hoard struct {
	files    map[*File]content
	mappings map[*[]byte]content
}

// grab caches c if possible and keeps it open, in passthrough, or mapped and closed.
func (h *hoard) grab(t *testing.T, d *Dir, c content, rng *rand.Rand) {
	f := c.acquire(t, d)
	if err := f.PutRun(c.blocks(small)); err != nil && !errors.Is(err, ErrNotAdmitted) {
		t.Fatal(err)
	}
	way := rng.IntN(3)
	if way > 0 {
		backing, ok := f.Backing()
		if ok && way == 2 {
			mapped := mapLikeKernel(t, backing, len(c.data))
			h.mappings[&mapped] = c
			f.Release()
			return
		}
	}
	h.files[f] = c
}

// release checks that nothing in the hoard shows wrong bytes, and gives it up.
func (h *hoard) release(t *testing.T) {
	for f, c := range h.files {
		got := make([]byte, len(c.data))
		n, err := f.ReadAt(got, 0)
		if (err != nil && !errors.Is(err, ErrNotPresent)) || !bytes.Equal(got[:n], c.data[:n]) {
			t.Errorf("%s: wrong data or error %v", c.obj.Key, err)
		}
		f.Release()
	}
	for mapped, c := range h.mappings {
		if !bytes.Equal(*mapped, c.data) {
			t.Errorf("the mapping of %s has changed", c.obj.Key)
		}
		if err := unix.Munmap(*mapped); err != nil {
			t.Error(err)
		}
	}
}

// However other tenants hold cached objects, a tenant can write a file that fits into its share, and
// the file system's usage, which includes unlinked files, stays within 5% of the size.
func TestHeldObjectsLeaveRoomForOtherTenants(t *testing.T) {
	shorttest.Skip(t)
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for _, largest := range []int{100, 3 * testBlock, 20 * testBlock} {
		cfg := testConfig(mountSmall(t, "size=64m,nr_inodes=700", 0))
		cfg.SizeBytes = 256 * testBlock
		cfg.Floor.InodePercent = 5
		cfg.MaxOpen = 1000
		cfg.Policy = &testPolicy{}
		d := openDir(t, cfg)
		b := budget.New()
		d.SetBudget(b)
		files := b.Open("ordinary").Files()
		h := hoard{files: make(map[*File]content), mappings: make(map[*[]byte]content)}
		for i := range min(600, 1024*testBlock/largest) {
			c := newContent(fmt.Sprint([]string{"m/own", "m/copy"}[rng.IntN(2)], i), 1+rng.IntN(largest))
			h.grab(t, d, c, rng)
			reviewNow(d)
		}
		for i := range 8 {
			if err := files.Charge(t.Context(), 4*testBlock, 1); err != nil {
				t.Fatalf("objects of up to %d bytes: file %d: %v", largest, i, err)
			}
			err := os.WriteFile(filepath.Join(cfg.Path, fmt.Sprint("staged", i)), make([]byte, 4*testBlock), 0o600)
			if err != nil {
				t.Fatal(err)
			}
		}
		space, err := OS{}.Statfs(cfg.Path)
		if err != nil || space.UsedBytes > cfg.SizeBytes*105/100 { // the margin of guarantee C6
			t.Errorf("the file system holds %d bytes, the size is %d: %v", space.UsedBytes, cfg.SizeBytes, err)
		}
		h.release(t)
		reviewNow(d)
		if used, _ := b.Usage(budget.DiskBytes); used != 32*testBlock || len(d.space.loans) > 0 {
			t.Errorf("%d bytes are still charged, and %d loans remain", used, len(d.space.loans))
		}
		checkAccounting(t, d)
	}
}

// Pinned objects use passthrough beyond the limit, but not as a way around it.
func TestPinnedObjectsAreLentFreeOfCharge(t *testing.T) {
	p := &testPolicy{classes: map[string]evict.Class{"p": evict.Pinned, "q": evict.Pinned}}
	cfg := testConfig(memoryDir(t))
	cfg.SizeBytes = 128 * testBlock
	cfg.Policy = p
	d := openDir(t, cfg)
	d.SetBudget(budget.New())
	lend := func(key string, blocks int) bool {
		c := newContent(key, blocks*testBlock)
		f := c.acquire(t, d)
		t.Cleanup(f.Release)
		c.putAll(t, f)
		_, ok := f.Backing()
		return ok
	}
	if !lend("p/own", 80) {
		t.Fatal("a pinned object does not use passthrough")
	}
	p.set("p", evict.Idle)
	reviewNow(d)
	if lend("q/own", 8) {
		t.Error("another pinned object was lent beyond the limit")
	}
}

// Readers and writers of an object that is evicted under them get misses, and no disk error.
func TestEvictionOfOpenObjectIsAMiss(t *testing.T) {
	d := openDir(t, testConfig(memoryDir(t)))
	c := newContent("key", 4*testBlock)
	f := c.acquire(t, d)
	var users sync.WaitGroup
	for range 4 {
		users.Go(func() {
			got := make([]byte, len(c.data))
			for range 100 {
				if err := f.PutRun(c.blocks(small)); err != nil && !errors.Is(err, ErrNotAdmitted) {
					t.Error(err)
				}
				f.evictOpen()
				n, err := f.ReadAt(got, 0)
				if (err != nil && !errors.Is(err, ErrNotPresent)) || !bytes.Equal(got[:n], c.data[:n]) {
					t.Errorf("wrong data or error %v", err)
				}
			}
		})
	}
	users.Wait()
	f.Release()
	if d.State() != Normal {
		t.Errorf("the disk is %v", d.State())
	}
	checkAccounting(t, d)
}

// Objects that are open during a fruitless walk and closed afterwards give way to a charge at once.
// The cache does not take space that a charge is waiting for.
func TestChargesWinAgainstBusyReaders(t *testing.T) {
	cfg := testConfig(memoryDir(t))
	cfg.SizeBytes = 64 * testBlock
	cfg.Policy = &testPolicy{}
	d := openDir(t, cfg)
	b := budget.New()
	d.SetBudget(b)
	var open []*File
	for i := range 64 {
		c := newContent(fmt.Sprint("m/copy", i), testBlock)
		f := c.acquire(t, d)
		_ = f.PutRun(c.blocks(small)) // the last ones do not fit
		open = append(open, f)
	}
	files := b.Open("ordinary").Files()
	if err := files.Charge(t.Context(), 8*testBlock, 1); err != nil {
		t.Fatal(err)
	}
	for _, f := range open {
		f.Release()
	}
	if err := files.Charge(t.Context(), 8*testBlock, 1); err != nil {
		t.Fatal(err)
	}
	files.Release(16*testBlock, 2)

	d.space.waiting = Amount{Bytes: 48 * testBlock}
	b.Open(budget.Admin).Files().Force(48*testBlock, 0)
	c := newContent("m/copy-late", testBlock)
	f := c.acquire(t, d)
	defer f.Release()
	if err := f.PutRun(c.blocks(small)); !errors.Is(err, ErrNotAdmitted) {
		t.Errorf("storing a block while a charge waits returned %v", err)
	}
}

func TestDropWaitsForTheLastMapping(t *testing.T) {
	d := openDir(t, testConfig(memoryDir(t)))
	c := newContent("key", 4*testBlock)
	f := c.acquire(t, d)
	c.putAll(t, f)
	backing, ok := f.Backing()
	if !ok {
		t.Fatal("not eligible for passthrough")
	}
	mapped := mapLikeKernel(t, backing, len(c.data))
	f.Release()
	d.Drop(c.id)
	reviewNow(d)
	if !c.isCached(d) {
		t.Error("a mapped object was dropped")
	}
	if err := unix.Munmap(mapped); err != nil {
		t.Fatal(err)
	}
	reviewNow(d)
	if c.isCached(d) {
		t.Error("the object outlasts its mapping")
	}
}
