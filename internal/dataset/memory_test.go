package dataset_test

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxKeyBytes is the longest key that S3 allows.
const maxKeyBytes = 1024

func liveHeapBytes() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestStaleVersionsStayWithinTheirShareForAnyNames(t *testing.T) {
	shorttest.Skip(t)
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	for _, longest := range []int{1, 1 + r.IntN(maxKeyBytes), maxKeyBytes} {
		withCluster(t, 1, func(t *testing.T, c *cluster) {
			before := liveHeapBytes()
			for i := range 10_000 {
				key := fmt.Sprint(i, strings.Repeat("k", r.IntN(longest)))
				c.Nodes[0].Policy.Stale.Add([]chunk.Object{object(key)})
			}
			grown := liveHeapBytes() - before
			if grown > datasettest.HeapBytes/32 {
				t.Errorf("keys of up to %d bytes took %d bytes of the heap", longest, grown)
			}
		})
	}
}

func TestLongPrefixesCountMoreAgainstATenant(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		dir := func(i int) string { return fmt.Sprint(i, strings.Repeat("d", maxKeyBytes-10), "/") }
		var flood []dataset.Rule
		for i := range 100 {
			flood = append(flood, dataset.Rule{Dataset: prefix(dir(i)), Tenant: "x"})
		}
		c.Nodes[0].Policy.Registry.Claim(t.Context(), flood...)
		expectClass(t, c.Nodes, dir(40)+"x", evict.Protected)
		expectClass(t, c.Nodes, dir(60)+"x", evict.Idle)
	})
}
