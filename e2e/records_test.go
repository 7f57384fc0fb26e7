package e2e_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// Sparse records of a large dataset bypass the cache, unless they were warmed or the origin is limited.
func TestSparseRecords(t *testing.T) {
	const reads, recordBytes = 12, 64 << 10
	tile := dataset.Random{Seed: seed, Size: 1<<20 + 1}.Bytes()
	sizes := map[string]int64{"large.rec": 1 << 40, "warm.rec": 16 << 20}
	m := origin.NewMemory()
	for name, size := range sizes {
		m.PutReader("r/"+name, dataset.Tiled{Tile: tile, Size: size}, size, fmt.Sprintf("%032x", size))
	}
	rng := rand.New(rand.NewPCG(seed, 7))
	// sample reads some records, and returns how many bytes the origin sent in exact reads.
	sample := func(c *cluster.Cluster, dir, name string) int64 {
		f, err := os.Open(filepath.Join(dir, name))
		must(t, err)
		defer f.Close()
		c.Origin.Reset()
		for range reads {
			off := rng.Int64N(sizes[name]/recordBytes) * recordBytes
			got, want := make([]byte, recordBytes), make([]byte, recordBytes)
			_, err := f.ReadAt(got, off)
			dataset.Tiled{Tile: tile, Size: sizes[name]}.ReadAt(want, off)
			if err != nil || !bytes.Equal(got, want) {
				t.Fatalf("%s: wrong bytes at %d, %v", name, off, err)
			}
		}
		isExact := func(r origin.Request) bool { return r.Key == "r/"+name && r.Length == recordBytes }
		return c.Origin.Requests().Where(isExact).Bytes()
	}
	opts := cluster.Options{Nodes: 2, CacheSize: "256Mi", Origin: origin.Options{Store: m}}
	c := start(t, opts)
	_, err := c.Nodes[0].Run("warm", "s3://"+bucket+"/r/warm.rec")
	must(t, err)
	dirs := mount(t, c, "s3://"+bucket+"/r")
	tenant := mountOn(t, c.Nodes[0], "s3://"+bucket+"/r", credentials(t, "tenant", "tenant-secret")...)
	for _, dir := range []string{dirs[c.Nodes[0]], dirs[c.Nodes[1]], tenant} {
		if got := sample(c, dir, "large.rec"); got < (reads-2)*recordBytes {
			t.Errorf("%s: only %d of %d reads were exact", dir, got/recordBytes, reads)
		}
	}
	for _, dir := range dirs {
		if got := sample(c, dir, "warm.rec"); got > 0 {
			t.Errorf("%s: %d warmed bytes came from the origin", dir, got)
		}
	}
	var throttled atomic.Bool
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Length != recordBytes || throttled.Swap(true) {
			return nil
		}
		return &origin.Fault{Status: http.StatusServiceUnavailable, Code: "SlowDown"}
	})
	if got := sample(c, tenant, "large.rec"); got > 3*recordBytes {
		t.Errorf("%d exact reads from an origin that throttles", got/recordBytes)
	}
	opts.Nodes = 1
	opts.Flags = []string{"--max-origin-rate", "1Gi"}
	c = start(t, opts)
	if got := sample(c, mountOn(t, c.Nodes[0], "s3://"+bucket+"/r"), "large.rec"); got > 0 {
		t.Errorf("%d exact reads with --max-origin-rate", got/recordBytes)
	}
}
