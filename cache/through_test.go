package cache_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// TestReadersPassThroughAFullDisk has readers go in order through more than the cache directory keeps, all of it
// wanted ahead of them: what was fetched is there when they come, and the origin sends it once.
func TestReadersPassThroughAFullDisk(t *testing.T) {
	g := chunk.Geometry{ChunkBytes: 512 << 10, BlockBytes: 64 << 10}
	const dirChunks = 32
	for _, c := range []struct {
		name                   string
		readers, files, chunks int   // files of each reader, chunks of each file
		transit                int64 // bytes; 0: 1/64, half a chunk
		memory                 int64 // blocks
	}{
		{"one reader", 1, 1, 3 * dirChunks, 0, 1024},
		{"one reader, little memory", 1, 1, 3 * dirChunks, 0, 64},
		{"three readers", 3, 1, 2 * dirChunks, 0, 1024},
		{"three readers, little memory", 3, 1, 2 * dirChunks, 0, 64},
		{"shards larger than the transit area", 1, 10, 12, 8 * g.ChunkBytes, 1024},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				origin := objstoretest.NewMem()
				over, _ := overDisk(t, origin, disk.Config{Path: t.TempDir(), Geometry: g, BudgetBytes: dirChunks * g.ChunkBytes, RelayBytes: c.transit, Policy: protecting{}},
					cache.Config{Arena: memory(t, g, c.memory)})
				var wg sync.WaitGroup
				for reader := range c.readers {
					wg.Go(func() {
						for file := range c.files {
							data := make([]byte, int64(c.chunks)*g.ChunkBytes)
							rand.NewChaCha8([32]byte{byte(reader), byte(file)}).Read(data)
							readSlowly(t, over, object(origin, fmt.Sprint(reader, file), data), c.readers == 1)
						}
					})
				}
				wg.Wait()
				total := int64(c.readers*c.files*c.chunks) * g.ChunkBytes
				if copies := float64(origin.Bytes()) / float64(total); copies > 1.05 {
					t.Errorf("the origin sent %.2f copies in %d requests", copies, len(origin.Gets()))
				}
			})
		})
	}
}

// readSlowly reads an object in steps of half a block, and alone when all that can be fetched ahead of it has come.
func readSlowly(t *testing.T, c *cache.Cache, obj chunk.Object, alone bool) {
	f, err := c.Open(obj)
	if err != nil {
		t.Error(err)
		return
	}
	defer f.Close()
	p := make([]byte, 32<<10)
	for off := int64(0); off < obj.Size; off += int64(len(p)) {
		f.Prefetch(off, obj.Size-off)
		if alone {
			synctest.Wait()
		}
		if _, err := f.ReadAt(t.Context(), p, off); err != nil {
			t.Errorf("read at %d: %v", off, err)
			return
		}
	}
}
