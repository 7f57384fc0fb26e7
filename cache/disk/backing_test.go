package disk

import (
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// An externally resized file must not be used for passthrough.
func TestBackingOfWrongLength(t *testing.T) {
	for _, size := range []int64{0, 2*chunk.MinBlockBytes + 1, 3*chunk.MinBlockBytes + 1} {
		c := newContent("key", 3*chunk.MinBlockBytes)
		d := openDir(t, testConfig(t.TempDir()))
		f := c.acquire(t, d)
		for b := range f.Blocks() {
			if err := f.Put(c.block(small, b)); err != nil {
				t.Fatal(err)
			}
		}
		if _, ok := f.Backing(); !ok {
			t.Fatal("a whole file is not eligible for passthrough")
		}
		truncate(t, d.store.dataPath(c.id), size)
		if _, ok := f.Backing(); ok {
			t.Errorf("a file of %d bytes is eligible for passthrough for one of %d", size, c.obj.Size)
		}
		if n := d.stats.Lost[LossTruncated].Load(); n != 1 {
			t.Errorf("the loss is counted %d times", n)
		}
		f.Release()
		again := c.acquire(t, d)
		if again.PresentBlocks() != 0 {
			t.Errorf("unlinked object still has %d blocks", again.PresentBlocks())
		}
		again.Release()
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}
}
