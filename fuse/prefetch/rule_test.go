package prefetch_test

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/objstore/chunk"
)

var (
	firstSeed = flag.Uint64("seed", 1, "first seed of the generated workloads")
	seeds     = flag.Uint64("seeds", 3, "generated workloads per access pattern")
)

// A visit opens a file, reads some ranges and closes it.
type visit struct {
	key    string
	ranges [][2]int64 // offset and length
}

// A workload is a dataset and the visits of each worker process.
type workload struct {
	sizes   map[string]int64
	workers [][]visit
	step    int64   // bytes per request
	compute float64 // bytes per second at which a worker processes what it has read

	capacity int64 // of the cache in bytes; 0 is unlimited
	layout   prefetch.Trace
}

// between returns a number in [lo, hi] whose logarithm is uniform.
func between(r *rand.Rand, lo, hi int64) int64 {
	return int64(float64(lo) * math.Pow(float64(hi)/float64(lo), r.Float64()))
}

func pick[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }

func generateNetwork(r *rand.Rand) network {
	return network{
		latency: time.Duration(between(r, 20, 100)) * time.Millisecond,
		stream:  float64(between(r, 50e6, 100e6)),
		link:    float64(between(r, 300e6, 2000e6)),
		owner:   r.IntN(2) == 0,
	}
}

func newWorkload(r *rand.Rand, workers int) *workload {
	return &workload{
		sizes: make(map[string]int64), workers: make([][]visit, workers),
		step: pick(r, 128*kib, 256*kib, mib), compute: pick(r, 100e6, 1e9, 5e9),
	}
}

// deal gives the workers turns at reading whole files.
func (l *workload) deal(keys []string) *workload {
	for i, key := range keys {
		worker := &l.workers[i%len(l.workers)]
		*worker = append(*worker, visit{key, [][2]int64{{0, l.sizes[key]}}})
	}
	return l
}

// add creates count files with sizes around size.
func (l *workload) add(r *rand.Rand, count int, size int64, name func(int) string) (keys []string) {
	for i := range count {
		keys = append(keys, name(i))
		l.sizes[name(i)] = between(r, size*3/4, size*5/4)
	}
	return keys
}

func numbered(format string) func(int) string {
	return func(i int) string { return fmt.Sprintf(format, i+1) }
}

func shuffled(r *rand.Rand, keys []string) []string {
	r.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	return keys
}

// oneObject returns a workload whose workers read the given ranges of one object, through one descriptor
// each or through one per range.
func oneObject(r *rand.Rand, size int64, workers int, reopen bool, ranges [][2]int64) *workload {
	l := newWorkload(r, workers)
	l.sizes["data"] = size
	for i, at := range ranges {
		worker := &l.workers[i%workers]
		if reopen || len(*worker) == 0 {
			*worker = append(*worker, visit{key: "data"})
		}
		last := &(*worker)[len(*worker)-1]
		last.ranges = append(last.ranges, at)
	}
	return l
}

func randomRanges(r *rand.Rand, size, n int64, count int) (ranges [][2]int64) {
	for range count {
		ranges = append(ranges, [2]int64{r.Int64N(size - n), n})
	}
	return ranges
}

func headerThenSlice(r *rand.Rand) *workload {
	size, header, slice := between(r, gib, 8*gib), between(r, 64*kib, 4*mib), between(r, 16*mib, 256*mib)
	at := pick(r, header, r.Int64N(size-slice), r.Int64N(size-slice))
	return oneObject(r, size, 1, r.IntN(2) == 0, [][2]int64{{0, header}, {at, slice}})
}

func sparse(r *rand.Rand) *workload {
	ranges := randomRanges(r, 100e9, between(r, kib, 4*mib), 200)
	return oneObject(r, 100e9, pick(r, 1, 4), r.IntN(2) == 0, ranges)
}

var patterns = map[string]func(*rand.Rand) *workload{
	"header then slice": headerThenSlice,
	"sparse":            sparse,
	"sequential": func(r *rand.Rand) *workload {
		size := between(r, 256*mib, gib)
		return oneObject(r, size, 1, false, [][2]int64{{0, size}})
	},
	"sections": func(r *rand.Rand) *workload {
		workers, n := pick(r, 2, 4, 8), between(r, 64*mib, 128*mib)
		var ranges [][2]int64
		for i := range int64(workers) {
			ranges = append(ranges, [2]int64{i * n, n})
		}
		return oneObject(r, int64(workers)*n, workers, false, ranges)
	},
	"strided": func(r *rand.Rand) *workload {
		size, n := between(r, 256*mib, gib), between(r, 16*kib, 2*mib)
		var ranges [][2]int64
		for off, stride := int64(0), max(512*kib, n*between(r, 2, 16)); off < size; off += stride {
			ranges = append(ranges, [2]int64{off, n})
		}
		if r.IntN(3) == 0 {
			slices.Reverse(ranges)
		}
		return oneObject(r, size, 1, false, ranges)
	},
	"random": func(r *rand.Rand) *workload {
		size := between(r, 256*mib, 2*gib)
		ranges := randomRanges(r, size, between(r, kib, mib), int(between(r, 10, 1000)))
		return oneObject(r, size, pick(r, 1, 2, 8, 32), r.IntN(2) == 0, ranges)
	},
	"shuffled small files": func(r *rand.Rand) *workload {
		l, classes := newWorkload(r, pick(r, 1, 8, 32)), pick(r, 1, 2, 10, 100)
		keys := l.add(r, int(between(r, 1000, 4000)), between(r, 20*kib, 500*kib), func(i int) string {
			return fmt.Sprintf("train/c%d/%d.jpg", i%classes, i)
		})
		return l.deal(shuffled(r, keys)[:len(keys)/pick(r, 1, 1, 4)])
	},
	"walk": func(r *rand.Rand) *workload {
		l, tops, leaves := newWorkload(r, 1), pick(r, 16, 64), pick(r, 1, 4)
		l.compute = 100e6
		format := pick(r, "d%02d/e%d/%d.txt", "%02d/%d/%d.txt")
		return l.deal(l.add(r, tops*leaves*8, between(r, 100*kib, 200*kib), func(i int) string {
			return fmt.Sprintf(format, i/8/leaves, i/8%leaves, i%8)
		}))
	},
	"shard series": func(r *rand.Rand) *workload {
		l := newWorkload(r, pick(r, 1, 2, 4))
		keys := l.add(r, int(between(r, 8, 32)), between(r, 8*mib, 64*mib), numbered("train-%04d.tar"))
		if r.IntN(2) == 0 {
			shuffled(r, keys)
		}
		return l.deal(keys)
	},
	"model shards": func(r *rand.Rand) *workload {
		l, count := newWorkload(r, 1), pick(r, 2, 4, 6)
		return l.deal(l.add(r, count, between(r, 100*mib, 300*mib), numbered(fmt.Sprintf("m-%%05d-of-%05d.gguf", count))))
	},
}

// run executes a workload and returns the time that it took. It calls setup, if not nil, first.
func (l *workload) run(t *testing.T, net network, mode prefetch.Mode, setup func(*world)) (w *world, took float64) {
	synctest.Test(t, func(*testing.T) {
		w = newWorld(net, mode, l.sizes)
		defer w.close()
		w.layout = l.layout
		if l.capacity > 0 {
			withCapacity(l.capacity)(w)
		}
		start := time.Now()
		if setup != nil {
			setup(w)
		}
		var workers sync.WaitGroup
		for process, visits := range l.workers {
			workers.Go(func() {
				for _, v := range visits {
					l.visit(w.open(process, v.key), v.ranges)
					if strings.HasSuffix(v.key, ".index.json") {
						time.Sleep(time.Second / 2) // the loader builds the model
					}
				}
			})
		}
		workers.Wait()
		took = time.Since(start).Seconds()
	})
	return w, took
}

func (l *workload) visit(d *descriptor, ranges [][2]int64) {
	defer d.close()
	for _, at := range ranges {
		for off, end := at[0], at[0]+at[1]; off < end; off += mib {
			d.read(off, min(mib, end-off), l.step)
			time.Sleep(seconds(float64(min(mib, end-off)) / l.compute))
		}
	}
}

// alternative returns the time of the better oracle: reading on demand, or downloading everything first.
func (l *workload) alternative(t *testing.T, net network) float64 {
	net.owner = true
	_, onDemand := l.run(t, net, prefetch.Random, nil)
	var total int64
	for _, size := range l.sizes {
		total += size
	}
	if float64(total)/net.link > onDemand {
		return onDemand
	}
	_, downloaded := l.run(t, net, prefetch.Random, func(w *world) {
		for token := "0"; token != ""; {
			var page []chunk.Object
			page, token, _ = w.List(t.Context(), "", token)
			for _, obj := range page {
				w.owner.prefetch(context.Background(), obj, 0, obj.Size)
			}
		}
		w.owner.fetches.Wait()
	})
	return min(onDemand, downloaded)
}

// generate calls test with a generator for each seed.
func generate(test func(seed uint64, r *rand.Rand)) {
	for seed := *firstSeed; seed < *firstSeed+shorttest.Seeds(*seeds); seed++ {
		test(seed, rand.New(rand.NewPCG(seed, 29)))
	}
}

func TestTimeIsCloseToTheBetterAlternative(t *testing.T) {
	var ratios []float64
	for _, name := range slices.Sorted(maps.Keys(patterns)) {
		generate(func(seed uint64, r *rand.Rand) {
			l := patterns[name](r)
			net := generateNetwork(r)
			_, took := l.run(t, net, prefetch.Auto, nil)
			ratio := took / l.alternative(t, net)
			ratios = append(ratios, ratio)
			report := t.Logf
			if ratio > 2 {
				report = t.Errorf
			}
			report("%s, seed %d: %.2f s, %.2f of the alternative; %d workers, %+v", name, seed, took, ratio, len(l.workers), net)
		})
	}
	slices.Sort(ratios)
	median := ratios[len(ratios)/2]
	t.Logf("median %.2f and worst %.2f of %d workloads", median, ratios[len(ratios)-1], len(ratios))
	if median > 1.2 {
		t.Error("the median exceeds 1.2")
	}
}

func TestNonOwnerReceivesWhatItReads(t *testing.T) {
	for _, name := range []string{"header then slice", "strided", "random", "sparse", "shuffled small files"} {
		generate(func(seed uint64, r *rand.Rand) {
			l := patterns[name](r)
			net := generateNetwork(r)
			net.owner = false
			w, _ := l.run(t, net, prefetch.Auto, nil)
			if ratio := float64(w.local.bytes(nil)) / float64(w.neededBytes()); ratio > 1.35 { // in whole blocks
				t.Errorf("%s, seed %d: received %.2f times the blocks needed", name, seed, ratio)
			}
		})
	}
}

// SEMANTICS O7: A small read at a random position normally downloads only the 256 KiB blocks that contain the
// requested bytes. With `--prefetch auto`, the default, the amount also depends on the size of the dataset.
func TestRandomReadsDownloadTheObject(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		net, size := generateNetwork(r), between(r, gib, 2*gib)
		net.owner = false
		perRead := net.latency.Seconds() + float64(block)/net.stream
		threshold := int(float64(size) / net.link / 4 / perRead)
		for reads, whole := range map[int]bool{max(1, threshold-1): false, 3*threshold + 30: true} {
			w, _ := oneObject(r, size, 1, true, randomRanges(r, size, 1, reads)).run(t, net, prefetch.Auto, withCapacity(size))
			want := w.neededBytes()
			if whole {
				want = size
			}
			if got := w.owner.bytes(nil); got != want || w.local.bytes(nil) != w.neededBytes() {
				t.Errorf("seed %d, %d reads: the owner fetched %d bytes, want %d; the reader %d for %d",
					seed, reads, got, want, w.local.bytes(nil), w.neededBytes())
			}
		}
	})
}

func TestLightSamplingDownloadsLittle(t *testing.T) {
	corpus := func(r *rand.Rand) *workload {
		l := newWorkload(r, pick(r, 1, 8))
		keys := l.add(r, 10_000, 100*mib, func(i int) string { return fmt.Sprintf("corpus/%d/%d.jsonl", i%100, i) })
		for i, key := range shuffled(r, keys)[:200] {
			worker := &l.workers[i%len(l.workers)]
			*worker = append(*worker, visit{key, randomRanges(r, 64*mib, 16*kib, 1)})
		}
		return l
	}
	for name, pattern := range map[string]func(*rand.Rand) *workload{"object": sparse, "corpus": corpus} {
		generate(func(seed uint64, r *rand.Rand) {
			l := pattern(r)
			net := generateNetwork(r)
			net.link = pick(r, net.link, 12.5e9)
			w, _ := l.run(t, net, prefetch.Auto, nil)
			if ratio := float64(w.owner.bytes(nil)) / float64(w.neededBytes()); ratio > 3 {
				t.Errorf("%s, seed %d: fetched %.2f times the blocks needed", name, seed, ratio)
			}
		})
	}
}

// SEMANTICS W5: With `--background-fill auto`, the default, the cluster can download the rest of a directory tree that
// a job is reading, but only after cache misses in several of the tree's files or subdirectories.
func TestSiblingsAreNotFetched(t *testing.T) {
	for _, format := range []string{
		"run/step-%d.pt", "run/%d.pt", "run/epoch=%d.ckpt", "run/model_%d.bin", "run/checkpoint-%d/part-#.bin",
		"run/%d/model-0000#-of-00008.safetensors", "run/global_step%d/rank_#.dat", "run/%d/state/#",
		"run/policy_%d.pkl", "run/%d/params.npz",
	} {
		generate(func(seed uint64, r *rand.Rand) {
			l, parts, size := newWorkload(r, 1), 1, between(r, mib, 16*mib)
			if strings.Contains(format, "#") {
				parts = 8
			}
			keys := l.add(r, 10*parts, size, func(i int) string {
				return strings.Replace(fmt.Sprintf(format, 100*(1+i/parts)), "#", fmt.Sprint(1+i%parts), 1)
			})
			read := keys[r.IntN(4)*parts:][:3*parts]
			w, _ := l.deal(read).run(t, generateNetwork(r), prefetch.Auto, nil)
			if n := w.owner.bytes(func(key string) bool { return !slices.Contains(read, key) }); n > 0 {
				t.Errorf("%s, seed %d: fetched %d bytes of other checkpoints", format, seed, n)
			}
		})
	}
}

func TestDownloadsRespectLimits(t *testing.T) {
	net := network{latency: 30 * time.Millisecond, stream: 80e6, link: 1e9, owner: true}
	r := rand.New(rand.NewPCG(*firstSeed, 1))
	object := oneObject(r, 512*mib, 2, false, randomRanges(r, 512*mib, 1, 100))
	tree := newWorkload(r, 4)
	tree.add(r, 100, 100*kib, numbered("train/%d.txt"))
	tree.add(r, 100, 100*kib, numbered("val/%d.jpg"))
	tree.deal(shuffled(r, tree.add(r, 1000, 100*kib, numbered("train/%d.jpg")))[:100])
	tooSmall := func(w *world) { w.group.Capacity = func() int64 { return 50 * mib } }
	for name, l := range map[string]*workload{"object": object, "tree": tree} {
		var whole int64
		for key, size := range l.sizes {
			if !strings.HasPrefix(key, "val/") && !strings.HasSuffix(key, ".txt") {
				whole += size
			}
		}
		if w, _ := l.run(t, net, prefetch.Auto, nil); w.owner.bytes(nil) != whole {
			t.Errorf("%s: fetched %d bytes, want %d", name, w.owner.bytes(nil), whole)
		}
		for limit, c := range map[string]struct {
			mode  prefetch.Mode
			setup func(*world)
		}{"partial": {prefetch.Partial, nil}, "random": {prefetch.Random, nil}, "capacity": {prefetch.Auto, tooSmall}} {
			if w, _ := l.run(t, net, c.mode, c.setup); w.owner.bytes(nil) > w.neededBytes()*11/10 {
				t.Errorf("%s, %s: fetched %d bytes for %d", name, limit, w.owner.bytes(nil), w.neededBytes())
			}
		}
	}
}

// A plan of small files is fetched as far ahead as it takes to hide the latency, even if the tree is not.
func TestPlanOfSmallFiles(t *testing.T) {
	net := network{latency: 50 * time.Millisecond, stream: 80e6, link: 1e9}
	r := rand.New(rand.NewPCG(*firstSeed, 2))
	l := newWorkload(r, 1)
	l.compute = 100e6
	keys := shuffled(r, l.add(r, 600, 100*kib, numbered("%d.jpg")))
	_, took := l.deal(keys).run(t, net, prefetch.Auto, func(w *world) {
		w.group.Bucket = nil
		if err := w.next.Submit(0, "", false, "", keys); err != nil {
			t.Error(err)
		}
	})
	if ratio := took / l.alternative(t, net); ratio > 1.5 {
		t.Errorf("took %.2f s, %.2f of the alternative", took, ratio)
	}
}
