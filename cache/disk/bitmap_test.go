package disk

import (
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Scattered blocks of a huge object survive reopening, and cost less memory than one bit for each of its blocks.
func TestHugeObjectCostsOnlyItsBlocks(t *testing.T) {
	const blocks = 1<<26 - 5
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	want := map[uint32]bool{0: true, pageBlocks - 1: true, pageBlocks: true, blocks - 1: true}
	for range 12 {
		want[rng.Uint32N(blocks)] = true
	}
	d := openDir(t, testConfig(memoryDir(t)))
	c := newContent("huge", testBlock)
	c.obj.Size = blocks * testBlock
	c.id = c.obj.ID()

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f := c.acquire(t, d)
	for block := range want {
		if err := f.Put(chunk.Block{Index: block, CRC: chunk.Checksum(c.data), Data: c.data}); err != nil {
			t.Error(err)
		}
	}
	f.Release()
	d.files.trim(0, 1)
	f = c.acquire(t, d)
	defer f.Release()
	runtime.ReadMemStats(&after)

	if got := after.TotalAlloc - before.TotalAlloc; got > blocks/8 {
		t.Errorf("allocated %d bytes for %d blocks", got, len(want))
	}
	got := slices.Collect(f.stored.Load().bits.all)
	if !slices.Equal(got, slices.Sorted(maps.Keys(want))) || int(f.PresentBlocks()) != len(want) {
		t.Errorf("%d blocks %v, want %v", f.PresentBlocks(), got, want)
	}
	for block := range want {
		for _, b := range []uint32{block, block + 1, block + pageBlocks} {
			if f.Has(b) != want[b] {
				t.Errorf("Has(%d) = %t", b, f.Has(b))
			}
		}
	}
}
