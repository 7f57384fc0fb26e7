package disk

import (
	"strings"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func (c content) blocks(g chunk.Geometry) (all []chunk.Block) {
	for i := range g.Blocks(c.obj.Size) {
		all = append(all, c.block(g, i))
	}
	return all
}

func TestPutRunBatchesSidecarWrites(t *testing.T) {
	cfg, writes := testConfig(t.TempDir()), 0
	cfg.Geometry.ChunkBytes = 128 * cfg.Geometry.BlockBytes
	cfg.FS = &faultFS{FS: OS{}, fail: func(_ int, op, name string) error {
		if op == "write" && strings.Contains(name, metaSuffix) {
			writes++
		}
		return nil
	}}
	d, c := openDir(t, cfg), newContent("a", 130*testBlock+7)
	f, blocks := c.acquire(t, d), c.blocks(cfg.Geometry)
	if err := f.Put(blocks[10]); err != nil {
		t.Fatal(err)
	}
	writes = 0
	if err := f.PutRun(blocks); err != nil {
		t.Fatal(err)
	}
	// Batches start at blocks 0, 11, 64 and 128. The last write is the stamp.
	if writes != 4*2+1 {
		t.Errorf("%d sidecar writes, want 9", writes)
	}
	f.Release()
	d.files.trim(0, 1)
	f = c.acquire(t, d)
	defer f.Release()
	c.check(t, f)
	checkAccounting(t, d)
}

func TestPutRunOverlappingWriters(t *testing.T) {
	d, c := openDir(t, testConfig(t.TempDir())), newContent("a", 40*testBlock)
	f, blocks := c.acquire(t, d), c.blocks(small)
	defer f.Release()
	var wg sync.WaitGroup
	for i := range blocks {
		wg.Go(func() {
			if err := f.PutRun(blocks[i:]); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if n := d.stats.StoredBlocks.Load(); n != 40 || !f.Complete() {
		t.Errorf("stored %d blocks, %d present, want 40", n, f.PresentBlocks())
	}
	c.check(t, f)
}
