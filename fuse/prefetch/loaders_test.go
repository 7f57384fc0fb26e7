package prefetch_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/shardwell/shardwell/fuse/prefetch"
)

func newLoader(workers int, step int64, compute float64) *workload {
	return &workload{sizes: make(map[string]int64), workers: make([][]visit, workers), step: step, compute: compute}
}

// beyondCache makes the dataset the given number of times as large as the cache.
func (l *workload) beyondCache(times float64) *workload {
	l.capacity = int64(float64(l.bytes()) / times)
	return l
}

// shuffleWithin has each worker take some files at a time and read all their samples of n bytes in random order.
// Like Mosaic's StreamingDataset, it opens the file for each sample.
func (l *workload) shuffleWithin(r *rand.Rand, keys []string, atOnce int, n int64) *workload {
	for i, group := range slices.Collect(slices.Chunk(keys, atOnce)) {
		var samples []visit
		for _, key := range group {
			for off := int64(0); off < l.sizes[key]; off += n {
				samples = append(samples, visit{key, [][2]int64{{off, n}}})
			}
		}
		r.Shuffle(len(samples), func(i, j int) { samples[i], samples[j] = samples[j], samples[i] })
		worker := &l.workers[i%len(l.workers)]
		*worker = append(*worker, samples...)
	}
	return l
}

// replay returns a workload that reads some small files, and then repeats a trace on each of count files.
func replay(tr prefetch.Trace, count int, format string, first ...string) *workload {
	l := newLoader(1, mib, 2e9)
	l.layout = tr
	for _, key := range first {
		l.sizes[key] = kib
	}
	l.deal(first)
	for i := range count {
		key := numbered(format)(i)
		l.sizes[key] = tr.Size
		l.workers[0] = append(l.workers[0], visit{key, tr.Reads})
	}
	return l
}

// loaders returns models of the programs in e2e/loaders, and of some for which prefetching must do little.
func loaders(t *testing.T) map[string]*workload {
	r := rand.New(rand.NewPCG(1, 1))
	all := make(map[string]*workload)
	add := func(name string, l *workload, count int, size int64, format string) (*workload, []string) {
		all[name] = l
		return l, l.add(r, count, size, numbered(format))
	}
	l, keys := add("WebDataset", newLoader(8, mib, 10e6), 24, 20*mib, "%04d.tar")
	l.deal(shuffled(r, keys))
	l, keys = add("WebDataset, unpaced", newLoader(4, mib, 300e6), 16, 32*mib, "%04d.tar")
	l.deal(shuffled(r, keys))
	l, keys = add("WebDataset, in order", newLoader(1, mib, 50e6), 30, 8*mib, "%04d.tar")
	l.deal(keys).beyondCache(6)
	l, keys = add("WebDataset, stopped early", newLoader(16, mib, 2e6), 64, 32*mib, "%04d.tar")
	l.visitAll(keys[:16], func(int64) [][2]int64 { return [][2]int64{{0, 16 * mib}} })
	l, keys = add("slices of shards", newLoader(4, mib, 10e6), 640, 32*mib, "%04d.tar")
	l.beyondCache(20).sample(r, keys, 8*mib, 60)
	l, keys = add("HDF5 slices", newLoader(4, mib, 100e6), 640, gib, "%04d.h5")
	l.beyondCache(20).sample(r, keys, 3*mib, 100)
	l, keys = add("fast reader of shards", newLoader(1, mib, 1e9), 12, 32*mib, "%04d.tar")
	l.deal(shuffled(r, keys)).beyondCache(20)
	l, keys = add("JSON lines", newLoader(1, block, 300e6), 40, 4*mib, "%04d.jsonl")
	l.deal(shuffled(r, keys))
	l, keys = add("NumPy files", newLoader(4, block, 300e6), 100, 800*kib, "%04d.npy")
	l.deal(shuffled(r, keys)).beyondCache(6)
	l, keys = add("ImageFolder", newLoader(4, block, 50e6), 1000, 100*kib, "%04d.jpg")
	l.deal(shuffled(r, keys))
	l, keys = add("numbered images", newLoader(2, block, 50e6), 200, 100*kib, "%04d.jpg")
	l.deal(keys).beyondCache(6)
	l, keys = add("memory-mapped array", newLoader(4, block, 1e9), 1, 512*mib, "%d.bin")
	l.sample(r, keys, 8*kib, 600)
	l, keys = add("Lance", newLoader(8, block, 1e9), 12, gib, "%d.lance")
	l.beyondCache(16).sample(r, keys, 57*kib, 1000)
	l, keys = add("Mosaic", newLoader(2, block, 100e6), 12, 64*mib, "%d.mds")
	l.shuffleWithin(r, keys, 2, 200*kib).beyondCache(1.5)
	l, keys = add("torch.load", newLoader(1, mib, 2e9), 1, 512*mib, "%d.pt")
	l.deal(keys)
	l, keys = add("scan of headers", newLoader(1, mib, 1e9), 100, 32*mib, "%04d.tar")
	l.visitAll(keys, func(int64) [][2]int64 { return [][2]int64{{0, mib}} })
	l, keys = add("first samples of shards", newLoader(1, mib, 100e6), 40, 256*mib, "%04d.tar")
	l.visitAll(keys, func(int64) [][2]int64 { return [][2]int64{{0, 4 * mib}} })
	l, keys = add("5 of 20 named checkpoints", newLoader(1, mib, 2e9), 20, 8*mib, "step-%d.pkl")
	l.deal(keys[:5])
	l, keys = add("5 of 20 numbered checkpoints", newLoader(1, mib, 2e9), 20, 8*mib, "%d00/params.npz")
	l.deal(keys[:5])
	l = newLoader(1, block, 1e9)
	all["os.walk"] = l.deal(l.add(r, 2048, 60*kib, func(i int) string {
		return fmt.Sprintf("%02d/%d/%c.flac", i/32, i/8%4, 'a'+i%8)
	}))
	l = newLoader(1, block, 1e9)
	l.sizes = all["os.walk"].sizes
	l.workers[0] = slices.DeleteFunc(slices.Clone(all["os.walk"].workers[0]), func(visit) bool { return r.IntN(3) > 0 })
	all["os.walk, one of three ranks"] = l
	l, keys = add("GGUF shards", newLoader(1, mib, 2e9), 4, 512*mib, "model-%d-of-4.gguf")
	l.deal(keys)

	traces := prefetch.LoadTraces(t)
	for name, tr := range traces {
		all[name] = replay(tr, 1, "%d"+tr.Name)
	}
	all["from_pretrained, with config"] = replay(traces["from_pretrained"], 1, "%d.safetensors", "config.json")
	for _, name := range []string{"from_pretrained", "tensor parallel, 1 of 4"} {
		all[name+", sharded"] = replay(traces[name], 4, "model-%d-of-4.safetensors", "config.json", "model.safetensors.index.json")
	}
	for _, name := range []string{"from_pretrained", "tensor parallel, 1 of 4", "pipeline, 2 of 4"} {
		all[name+", beyond the cache"] = replay(traces[name], 1, "%d.safetensors").beyondCache(2)
	}
	all["from_pretrained, 12 shards"] = replay(traces["from_pretrained"], 12, "model-%02d-of-12.safetensors", "config.json", "model.safetensors.index.json")
	all["8 of 32 layers, beyond the cache"] = replay(prefetch.PipelineStage(), 1, "%d.safetensors").beyondCache(2)
	table := traces["parquet, 2 MB chunks"]
	table.Reads = [][2]int64{{table.Size - 64*kib, 64 * kib}, {4, table.Size - 64*kib}}
	all["parquet, all columns"] = replay(table, 1, "%d.parquet")
	return all
}
