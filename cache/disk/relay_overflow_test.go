package disk

import (
	"context"
	"fmt"
	"testing"

	"github.com/shardwell/shardwell/cache/evict"
)

// overflowOf returns the numbers of overflow and present blocks.
func overflowOf(f *File) (overflow, present uint32) {
	b := f.stored.Load()
	if b == nil {
		return 0, 0
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return uint32(len(b.overflow)), b.present.Load()
}

// Owned blocks stream through a full directory, survive a restart as overflow, and are promoted
// when space frees up.
func TestOverflow(t *testing.T) {
	d, p := protectedDir(t, 128, 16)
	c := newContent("a/ownlate", 40*testBlock)
	f := c.acquire(t, d)
	owned, _ := d.Capacity()
	for b := range f.Blocks() {
		if err := f.Put(c.block(small, b)); err != nil {
			t.Fatalf("block %d: %v", b, err)
		}
		if used := onDisk(t, d); used > 128*testBlock {
			t.Fatalf("%d bytes on the disk", used)
		}
	}
	overflow, present := overflowOf(f)
	if overflow == 0 || overflow != present || f.Has(0) || !f.Has(f.Blocks()-1) {
		t.Errorf("%d overflow of %d blocks; the first is there: %t, the last: %t", overflow, present, f.Has(0), f.Has(f.Blocks()-1))
	}
	if now, _ := d.Capacity(); now > owned {
		t.Errorf("overflow blocks count as owned: %d bytes, were %d", now, owned)
	}
	f.Release()
	checkAccounting(t, d)
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}

	cfg := d.cfg
	d = openDir(t, cfg)
	f = c.acquire(t, d)
	if g, n := overflowOf(f); g != overflow || n != present {
		t.Errorf("after a restart: %d of %d blocks are overflow, want %d of %d", g, n, overflow, present)
	}
	f.Release()
	if err := d.reclaimer.recount(t.Context()); err != nil {
		t.Fatal(err)
	}
	checkAccounting(t, d)

	p.set("a", evict.Idle) // unmount, so pinned data can displace it
	p.set("z", evict.Pinned)
	d.PolicyChanged()
	fill(t, d, "z/own")
	d.reclaimer.work(context.Background())
	f = c.acquire(t, d)
	if g, n := overflowOf(f); g != 0 || (n != present && n != 0) {
		t.Errorf("with room for what is owned there are %d overflow of %d blocks", g, n)
	}
	f.Release()
	checkAccounting(t, d)
}

// Closing an object drops its overflow blocks and keeps the rest.
func TestPartialOverflow(t *testing.T) {
	for _, complete := range []bool{false, true} {
		cfg := testConfig(memoryDir(t))
		cfg.Policy, cfg.SizeBytes, cfg.RelayBytes = &testPolicy{}, 64*testBlock, 16*testBlock
		d := openDir(t, cfg)
		c := newContent("a/own", 54*testBlock)
		f := c.acquire(t, d)
		last := f.Blocks()
		if !complete {
			last--
		}
		for b := range last {
			if err := f.Put(c.block(small, b)); err != nil {
				t.Fatalf("block %d: %v", b, err)
			}
		}
		overflow, present := overflowOf(f)
		if overflow == 0 || overflow >= present {
			t.Fatalf("%d overflow of %d blocks", overflow, present)
		}
		f.Release()
		d.files.trim(0, 1)
		checkAccounting(t, d)
		f = c.acquire(t, d)
		want := present - overflow
		if g, n := overflowOf(f); g != 0 || n != want {
			t.Errorf("complete %t: %d overflow of %d blocks after all, want none of %d", complete, g, n, want)
		}
		_ = readAndCompare(t, f, c)
		f.Release()
	}
}

// Evicting overflow from a complete, pinned object keeps its regular blocks, or all blocks if they
// now fit.
func TestOverflowInCompleteFile(t *testing.T) {
	for _, room := range []bool{false, true} {
		cfg := testConfig(memoryDir(t))
		cfg.Policy = &testPolicy{classes: map[string]evict.Class{"a": evict.Pinned}}
		cfg.SizeBytes, cfg.RelayBytes = 64*testBlock, 16*testBlock
		d := openDir(t, cfg)
		other := newContent("b/own", 10*testBlock)
		other.store(t, d)
		c := newContent("a/own", 44*testBlock)
		f := c.acquire(t, d)
		c.putAll(t, f)
		overflow, present := overflowOf(f)
		if overflow == 0 || overflow >= present {
			t.Fatalf("%d overflow of %d blocks", overflow, present)
		}
		f.Release()
		chosen, ok := next(d)
		if !ok || chosen.ID != c.id || chosen.Class != evict.Copy {
			t.Fatalf("victim %+v, %v", chosen, ok)
		}
		want := present - overflow
		if room {
			want = present
			if _, err := d.reclaimer.evict(victim(other.id)); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := d.reclaimer.evict(chosen); err != nil {
			t.Fatal(err)
		}
		d.PolicyChanged()
		if again, ok := next(d); ok && again.ID == c.id && again.Class != evict.Pinned {
			t.Errorf("object was selected again: %+v", again)
		}
		checkAccounting(t, d)
		f = c.acquire(t, d)
		if _, n := overflowOf(f); n != want {
			t.Errorf("%d of %d pinned blocks are left, want %d", n, present, want)
		}
		_ = readAndCompare(t, f, c)
		f.Release()
	}
}

// Only the first block of an object needs new inodes. If those came from the relay reserve, the later blocks must not
// make them count as owned.
func TestOverflowForLackOfInodes(t *testing.T) {
	cfg := testConfig(mountSmall(t, "size=64m,nr_inodes=1000", 0))
	p := &testPolicy{}
	cfg.Policy = p
	d := openDir(t, cfg)
	for i := 0; !d.space.read().cached.copies.positive(); i++ {
		newContent(fmt.Sprint("a/own", i), 10).store(t, d)
	}
	before := p.taken
	c := newContent("a/ownlarge", 4*testBlock)
	f := c.acquire(t, d)
	c.putAll(t, f)
	if overflow, present := overflowOf(f); overflow != 4 {
		t.Errorf("%d of %d blocks are overflow, want all 4", overflow, present)
	}
	if p.taken != before {
		t.Errorf("the overflow took %d bytes of the quota, which its promotion would charge again", p.taken-before)
	}
	f.Release()
	d.files.trim(0, 1)
	checkAccounting(t, d)
}
