package prefetch_test

import (
	"cmp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/fuse/prefetch"
)

// loadTensors reads a file of about 1 GiB as PyTorch DCP does. Each layer has tensors of the given sizes, which the
// file may hold sorted by size. The reader takes one tensor in every stride. Its node has an eighth of 25 Gbit/s for
// it. The results are the share of that rate, and the bytes downloaded for each byte read.
func loadTensors(t *testing.T, layer []int64, sorted bool, stride int) (share, downloaded float64) {
	type tensor struct{ off, size int64 }
	var tensors []*tensor
	for total := int64(0); total < gib; {
		size := layer[len(tensors)%len(layer)] + 1577 // with the archive's own records
		tensors = append(tensors, &tensor{size: size})
		total += size
	}
	stored := slices.Clone(tensors)
	if sorted {
		slices.SortStableFunc(stored, func(a, b *tensor) int { return cmp.Compare(a.size, b.size) })
	}
	var size int64
	for _, x := range stored {
		x.off = size
		size += x.size
	}
	synctest.Test(t, func(*testing.T) {
		const key, buffer = "step-1/__0_0.distcp", 16 * kib
		net := network{latency: 50 * time.Millisecond, stream: 80e6, link: 25e9 / 8 / 8, unshared: true}
		w := newWorld(net, prefetch.Auto, map[string]int64{key: size})
		start := time.Now()
		d := w.open(0, key)
		for i := 0; i < len(tensors); i += stride {
			x := tensors[i]
			d.read(x.off, buffer, mib)
			d.read(x.off+x.size-buffer, buffer, mib)
			d.read(x.off+buffer, x.size-buffer, mib)
		}
		d.close()
		share = float64(w.neededBytes()) / net.link / time.Since(start).Seconds()
		w.close()
		downloaded = float64(w.local.received[key]) / float64(w.neededBytes())
	})
	return share, downloaded
}

func TestUnsharedCheckpoints(t *testing.T) {
	for _, layer := range [][]int64{{gib}, {96 * mib, 32 * mib, 128 * mib}, {12 * mib, 4 * mib, 16 * mib}, {mib, mib / 2, 3 * mib / 2}} {
		for _, sorted := range []bool{false, true} {
			share, _ := loadTensors(t, layer, sorted, 1)
			_, downloaded := loadTensors(t, layer, sorted, 11)
			t.Logf("%v, sorted %t: %.2f of the link; scattered tensors cost %.2f", layer, sorted, share, downloaded)
			if share < 0.5 || downloaded > 1.3 {
				t.Error("want at least 0.5 and at most 1.3")
			}
		}
	}
}
