package disk

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// fillWith stores four-block objects and returns how many are complete.
func fillWith(t *testing.T, d *Dir, name string, most int) (whole int) {
	t.Helper()
	for i := range most {
		c := newContent(name+string(rune('a'+i)), 4*chunk.MinBlockBytes)
		f, err := d.Acquire(c.obj, c.id, false)
		if err != nil {
			t.Fatal(err)
		}
		for b := range f.Blocks() {
			_ = f.Put(c.block(small, b))
		}
		if f.CachedBytes() == c.obj.Size {
			whole++
		}
		f.Release()
	}
	return whole
}

// SEMANTICS W1: `shardwell warm` exits with status 0 only after verifying that every requested byte is cached on the
// intended nodes. Otherwise the command reports what is missing, on which nodes and why.
//
// A full cache evicts nothing until a write needs space.
func TestFullStaysFull(t *testing.T) {
	cfg := testConfig(t.TempDir())
	cfg.SizeBytes = 128 * chunk.MinBlockBytes
	p := &testPolicy{classes: map[string]evict.Class{}} // protected while it is warmed up
	cfg.Policy = p
	d := openDir(t, cfg)
	for i := 0; d.HasRoom(Amount{Bytes: 8 * testBlock}); i++ {
		fillWith(t, d, fmt.Sprintf("set/own%d", i), 1)
	}
	d.reclaimer.work(t.Context())
	p.set("set", evict.Idle)
	d.PolicyChanged()
	d.reclaimer.work(t.Context())
	if n := d.stats.EvictedObjects.Load(); n > 0 {
		t.Errorf("%d objects were evicted with no write waiting", n)
	}
	d.reclaimer.needSpaceFor(evict.Idle)
	d.reclaimer.work(t.Context())
	if d.stats.EvictedObjects.Load() == 0 {
		t.Error("nothing was evicted for a waiting write")
	}
	checkAccounting(t, d)
}

// Caching and accounting recover after the directory is emptied externally.
func TestDirectoryEmptiedWhileInUse(t *testing.T) {
	cfg := testConfig(t.TempDir())
	cfg.SizeBytes = 64 * chunk.MinBlockBytes
	d := openDir(t, cfg)
	fillWith(t, d, "before", 12)
	names, err := filepath.Glob(filepath.Join(cfg.Path, "*"))
	if err != nil || len(names) == 0 {
		t.Fatalf("%q, %v", names, err)
	}
	for _, name := range names {
		if err := os.RemoveAll(name); err != nil {
			t.Fatal(err)
		}
	}
	fillWith(t, d, "first", 1)
	d.reclaimer.work(t.Context())
	if n := fillWith(t, d, "after", 8); n != 8 {
		t.Errorf("%d of 8 objects are cached", n)
	}
	checkAccounting(t, d)
}
