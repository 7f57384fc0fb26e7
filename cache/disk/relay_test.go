package disk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// testPolicy owns objects named "own…" and alternate chunks of objects named "mix…".
type testPolicy struct {
	retained    string // key that quotas may not evict
	moved       string // directory whose objects now belong to another node
	handingOver bool   // that node does not have them yet

	mu      sync.Mutex
	classes map[string]evict.Class // by directory; the default is Protected
	quota   int64                  // bytes of all datasets; 0: none
	taken   int64
}

func (p *testPolicy) Owns(obj chunk.Object, _ chunk.ObjectID, block uint32) bool {
	if p.moved != "" && strings.HasPrefix(obj.Key, p.moved+"/") {
		return false
	}
	name := obj.Key[strings.IndexByte(obj.Key, '/')+1:]
	return strings.HasPrefix(name, "own") || (strings.HasPrefix(name, "mix") && small.ChunkOf(block)%2 == 0)
}

func (p *testPolicy) HandsOver(obj chunk.Object, _ chunk.ObjectID, _ uint32) bool {
	return p.handingOver && strings.HasPrefix(obj.Key, p.moved+"/")
}

func (p *testPolicy) Classify(obj chunk.Object, _ chunk.ObjectID) (evict.Class, int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	dir, _, _ := strings.Cut(obj.Key, "/")
	if c, ok := p.classes[dir]; ok {
		return c, 0
	}
	return evict.Protected, 0
}

func (p *testPolicy) StandsIn(chunk.Object, chunk.ObjectID, uint32) bool { return false }

func (p *testPolicy) ClassifyStored(obj chunk.Object, id chunk.ObjectID, _ int64) (evict.Class, int64) {
	return p.Classify(obj, id)
}

func (p *testPolicy) Admits(_ chunk.Object, _ chunk.ObjectID, n int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.quota > 0 && p.taken+n > p.quota {
		return false
	}
	p.taken += n
	return true
}

func (p *testPolicy) Rotates(obj chunk.Object) (evict.Dataset, bool) {
	class, _ := p.Classify(obj, obj.ID())
	dir, _, _ := strings.Cut(obj.Key, "/")
	return evict.Dataset{Origin: obj.Origin, Bucket: obj.Bucket, Prefix: dir + "/"}, class == evict.Recent
}

func (p *testPolicy) MayEvict(_ evict.Dataset, obj chunk.Object) bool { return obj.Key != p.retained }

func (p *testPolicy) Freed(_ chunk.Object, n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.taken -= n
}

func (p *testPolicy) set(dir string, c evict.Class) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.classes[dir] = c
}

const testBlock = chunk.MinBlockBytes

// protectedDir returns a directory filled with protected data up to the relay reserve.
func protectedDir(t *testing.T, blocks, reserve int64) (*Dir, *testPolicy) {
	t.Helper()
	p := &testPolicy{classes: map[string]evict.Class{}}
	cfg := testConfig(memoryDir(t))
	cfg.Policy, cfg.SizeBytes, cfg.RelayBytes = p, blocks*testBlock, reserve*testBlock
	d := openDir(t, cfg)
	fill(t, d, "a/own")
	return d, p
}

// fill stores two-block objects until one is rejected or overflows, and returns the number stored.
func fill(t *testing.T, d *Dir, prefix string) (n int) {
	t.Helper()
	for rejected := 0; rejected < 2; {
		c := newContent(fmt.Sprint(prefix, n), 2*testBlock)
		f := c.acquire(t, d)
		for b := range f.Blocks() {
			if err := f.Put(c.block(small, b)); errors.Is(err, ErrNotAdmitted) {
				rejected++
			} else if err != nil {
				t.Fatal(err)
			}
		}
		if b := f.stored.Load(); b != nil && len(b.overflow) > 0 {
			rejected++
			b.punch(slices.Collect(maps.Keys(b.overflow)))
		}
		f.Release()
		if rejected == 0 {
			n++
		}
	}
	return n
}

// Protected data is not evicted, and copies can still use the relay reserve.
func TestProtectedDataIsNotEvicted(t *testing.T) {
	d, p := protectedDir(t, 128, 16)
	owned, limit := d.Capacity()
	if limit != 112*testBlock-d.space.read().otherBytes || owned > limit || owned < limit-3*testBlock {
		t.Fatalf("%d bytes owned, limit %d", owned, limit)
	}
	for i := range 60 {
		c := newContent(fmt.Sprint("a/copy", i), 2*testBlock)
		f := c.acquire(t, d)
		for b := range f.Blocks() {
			_ = f.Put(c.block(small, b))
		}
		f.Release()
		d.reclaimer.work(context.Background())
		if used := onDisk(t, d); used > 128*testBlock {
			t.Fatalf("%d bytes on the disk", used)
		}
	}
	if got, _ := d.Capacity(); got < owned {
		t.Errorf("%d bytes owned, previously %d", got, owned)
	}
	if f, err := d.Find(newContent("a/copy59", 2*testBlock).id); err != nil {
		t.Error("the last copy:", err)
	} else {
		f.Release()
	}
	if _, err := d.Find(newContent("a/copy0", 2*testBlock).id); !errors.Is(err, ErrNotPresent) {
		t.Error("the first copy:", err)
	}
	if n := fill(t, d, "a/ownlate"); n != 0 {
		t.Errorf("admitted %d objects to a disk full of protected data", n)
	}
	p.set("a", evict.Idle) // unmounted
	d.PolicyChanged()
	_ = fill(t, d, "b/own")
	d.reclaimer.work(context.Background())
	if n := fill(t, d, "b/ownmore"); n == 0 {
		t.Error("second dataset was not admitted after the first was unmounted")
	}
	checkAccounting(t, d)
}

// After a node joins, the earlier owner has the cluster's only copy of the newcomer's data. A restore must
// not evict it, but this node's own data may.
func TestMovedDataOutlastsCopies(t *testing.T) {
	d, p := protectedDir(t, 128, 16)
	before, _ := d.Capacity()
	p.moved = "a"
	d.PolicyChanged()
	for i := range 60 {
		c := newContent(fmt.Sprint("b/copy", i), 2*testBlock)
		f := c.acquire(t, d)
		for b := range f.Blocks() {
			_ = f.Put(c.block(small, b))
		}
		f.Release()
		d.reclaimer.work(t.Context())
	}
	batch := 2*d.space.read().slack.Bytes + 2*testBlock // as from idle data, in whole objects
	if after, _ := d.Capacity(); after < before-batch {
		t.Errorf("copies left %d of %d bytes that wait for their new owner", after, before)
	}
	admitted := 0
	for round := range 30 {
		admitted += fill(t, d, fmt.Sprint("b/own", round, "-"))
		d.reclaimer.work(t.Context())
	}
	if admitted < 45 {
		t.Errorf("%d owned objects of 2 blocks replaced the moved data in 112 blocks", admitted)
	}
	checkAccounting(t, d)
}

// Pinned data displaces protected data, but not the reverse.
func TestPinnedDataTakesPriority(t *testing.T) {
	d, p := protectedDir(t, 128, 16)
	p.set("p", evict.Pinned)
	total := 0
	for range 30 {
		total += fill(t, d, fmt.Sprint("p/own", total, "-"))
		d.reclaimer.work(context.Background())
	}
	if total < 45 {
		t.Errorf("%d pinned objects of 2 blocks in 112 blocks", total)
	}
	if n := fill(t, d, "a/ownlate"); n != 0 {
		d.reclaimer.work(context.Background())
	}
	for range 3 {
		_ = fill(t, d, "a/ownlater")
		d.reclaimer.work(context.Background())
	}
	have := 0
	_ = d.Each(context.Background(), func(e Entry) error {
		if e.Object.Key[0] == 'p' {
			have++
		}
		return nil
	})
	if have < total {
		t.Errorf("%d pinned objects of %d are left", have, total)
	}
	checkAccounting(t, d)
}

// An object larger than the relay reserve streams through it without losing referenced blocks.
func TestWindow(t *testing.T) {
	d, _ := protectedDir(t, 128, 16)
	c := newContent("a/copy", 200*testBlock)
	f := c.acquire(t, d)
	defer f.Release()
	var held uint32
	for b := range f.Blocks() {
		if err := f.Put(c.block(small, b)); err != nil {
			t.Fatalf("block %d: %v", b, err)
		}
		if b == 2 {
			if _, ok := f.Ref(b); !ok {
				t.Fatal("no block reference")
			}
			held = b
		}
		if !f.Has(b) || !f.Has(held) {
			t.Fatalf("block %d: present %v, the one that is being sent %v", b, f.Has(b), f.Has(held))
		}
		if used := onDisk(t, d); used > 128*testBlock {
			t.Fatalf("%d bytes on the disk", used)
		}
	}
	f.Unref(held)
	last := f.Blocks() - 1
	p := make([]byte, testBlock)
	if _, err := f.ReadAt(p, int64(last)*testBlock); err != nil || string(p) != string(c.data[int64(last)*testBlock:]) {
		t.Errorf("last block: %v", err)
	}
	if _, err := f.ReadAt(p, 0); !errors.Is(err, ErrNotPresent) {
		t.Errorf("first block: %v", err)
	}
	if n := f.PresentBlocks(); n < 8 || n > 16 {
		t.Errorf("%d blocks in a window of 16", n)
	}
	checkAccounting(t, d)
}

// Sliding skips referenced blocks.
func TestRelayWindowKeepsReferencedBlocks(t *testing.T) {
	d, _ := protectedDir(t, 256, 64)
	c := newContent("a/copy", 200*testBlock)
	f := c.acquire(t, d)
	defer f.Release()
	const held = 32
	for b := range f.Blocks() {
		if err := f.Put(c.block(small, b)); err != nil {
			t.Fatalf("block %d: %v", b, err)
		}
		if b < held && !f.Hold(b) {
			t.Fatalf("block %d is not held", b)
		}
	}
	for b := range uint32(held) {
		if !f.Has(b) {
			t.Errorf("block %d was evicted while referenced", b)
		}
		f.Unref(b)
	}
	if !f.Slides() {
		t.Error("relay window did not advance")
	}
	checkAccounting(t, d)
}

// Reads of a sliding window return correct data or a miss.
func TestRelayWindowReaders(t *testing.T) {
	d, _ := protectedDir(t, 64, 16)
	c := newContent("a/copy", 100*testBlock)
	f := c.acquire(t, d)
	defer f.Release()
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			p := make([]byte, testBlock)
			for b := uint32(0); ctx.Err() == nil; b = (b + 1) % f.Blocks() {
				off := int64(b) * testBlock
				if _, err := f.ReadAt(p, off); err == nil && string(p) != string(c.data[off:off+testBlock]) {
					t.Errorf("block %d: wrong bytes", b)
				} else if err != nil && !errors.Is(err, ErrNotPresent) {
					t.Errorf("block %d: %v", b, err)
				}
			}
		})
	}
	for range 3 {
		for b := range f.Blocks() {
			_ = f.Put(c.block(small, b))
		}
	}
	stop()
	wg.Wait()
	if n := d.stats.Lost[LossChecksum].Load(); n > 0 {
		t.Errorf("%d blocks reported as damaged", n)
	}
	checkAccounting(t, d)
}

// Evicting copies from a partly owned object punches holes, or rewrites the file if it may be
// mapped.
func TestMixed(t *testing.T) {
	for _, complete := range []bool{false, true} {
		t.Run(fmt.Sprint("complete ", complete), func(t *testing.T) {
			cfg := testConfig(memoryDir(t))
			cfg.Policy = &testPolicy{classes: map[string]evict.Class{}}
			d := openDir(t, cfg)
			c := newContent("a/mix", 16*testBlock)
			f := c.acquire(t, d)
			for b := range f.Blocks() - 1 {
				if err := f.Put(c.block(small, b)); err != nil {
					t.Fatal(err)
				}
			}
			if complete {
				if err := f.Put(c.block(small, f.Blocks()-1)); err != nil {
					t.Fatal(err)
				}
				f.Backing()
				d.space.endLoan(c.id) // as a restart does
			}
			f.Release()
			mapped, err := os.Open(d.store.dataPath(c.id))
			if err != nil {
				t.Fatal(err)
			}
			defer mapped.Close()
			before := onDisk(t, d)
			victim, ok := next(d)
			if !ok || victim.Class != evict.Copy {
				t.Fatalf("victim %+v, %v", victim, ok)
			}
			freed, err := d.reclaimer.evict(victim)
			if err != nil || freed < 6*testBlock || onDisk(t, d) != before-freed {
				t.Fatalf("freed %d of %d: %v", freed, before, err)
			}
			f = c.acquire(t, d)
			defer f.Release()
			for b := range f.Blocks() {
				if f.Has(b) != (small.ChunkOf(b)%2 == 0) {
					t.Errorf("block %d: present %v", b, f.Has(b))
				}
			}
			_ = readAndCompare(t, f, c)
			if complete {
				p := make([]byte, len(c.data))
				if _, err := mapped.ReadAt(p, 0); err != nil || string(p) != string(c.data) {
					t.Errorf("the old file changed: %v", err)
				}
			}
			checkAccounting(t, d)
		})
	}
}

// The clean-shutdown file and a walk both restore the count of copies.
func TestCopiesAfterRestart(t *testing.T) {
	cfg := testConfig(memoryDir(t))
	cfg.Policy = &testPolicy{classes: map[string]evict.Class{}}
	d := openDir(t, cfg)
	for _, name := range []string{"a/own", "a/copy", "a/mix"} {
		newContent(name, 16*testBlock).store(t, d)
	}
	want := d.space.cached
	if want.copies.Bytes < 24*testBlock || want.copies.Bytes > 25*testBlock {
		t.Fatalf("%+v", want)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d = openDir(t, cfg)
	if d.space.cached != want {
		t.Errorf("usage from the clean-shutdown file = %+v, want %+v", d.space.cached, want)
	}
	if err := d.reclaimer.recount(t.Context()); err != nil {
		t.Fatal(err)
	}
	if d.space.cached != want {
		t.Errorf("by a walk %+v, want %+v", d.space.cached, want)
	}
}

func TestNoStore(t *testing.T) {
	cfg := testConfig(memoryDir(t))
	cfg.Policy = &testPolicy{classes: map[string]evict.Class{"n": evict.NoStore}}
	d := openDir(t, cfg)
	c := newContent("n/own", testBlock)
	f := c.acquire(t, d)
	defer f.Release()
	var r *RejectError
	if err := f.Put(c.block(small, 0)); !errors.As(err, &r) || r.Reason != RejectPolicy {
		t.Errorf("put: %v", err)
	}
}

func TestRelayBytes(t *testing.T) {
	const gib = 1 << 30
	for room, want := range map[int64]int64{
		0: 0, 64 << 20: 1 << 20, 16 * gib: gib / 4, 72 * gib: 8 * gib, 128 * gib: 16 * gib, 320 * gib: 16 * gib, 2000 * gib: 100 * gib,
	} {
		if got := RelayBytes(room); got != want {
			t.Errorf("%d GiB: %d, want %d", room/gib, got, want)
		}
	}
	last := int64(0)
	for room := int64(0); room < 1000*gib; room += gib / 4 {
		owned := room - RelayBytes(room)
		if owned < last || owned < room*7/8 {
			t.Fatalf("%d MiB retained %d owned, but %d less retained %d", room>>20, owned, gib/4, last)
		}
		last = owned
	}
}
