package e2e_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

var (
	allShapes = flag.Bool("all-shapes", false, "run the tests of a full cache with every kind of dataset and cluster")
	brief     = flag.Bool("brief", false, "with -all-shapes, omit the cases that run without it, and those that add little")
)

// shortProtection is a --protect-for that a test can wait for.
const shortProtection = 4 * time.Second

// A shape is a kind of dataset and cluster.
type shape struct {
	name       string
	nodes      int
	cacheBytes int64 // of each node
	fileBytes  int64
	tenant     bool
	records    bool // files are read in short pieces, in random order
}

var shapes = []shape{
	{name: "shards", nodes: 1, cacheBytes: 128 << 20, fileBytes: 2 << 20},
	{name: "striped", nodes: 3, cacheBytes: 128 << 20, fileBytes: 24 << 20},
	{name: "small", nodes: 1, cacheBytes: 160 << 20, fileBytes: 31 << 10},
	{name: "records", nodes: 1, cacheBytes: 128 << 20, fileBytes: 8 << 20, records: true},
	{name: "tenant", nodes: 3, cacheBytes: 96 << 20, fileBytes: 2 << 20, tenant: true},
}

// forEachShape runs test with the shapes that the flags select. alike names those that differ from the first only in
// ways that the test hardly uses.
func forEachShape(t *testing.T, test func(*testing.T, shape), alike ...string) {
	for i, s := range shapes {
		isDefault := i == 0
		if *allShapes && *brief && (isDefault || slices.Contains(alike, s.name)) {
			continue
		}
		if isDefault || *allShapes {
			t.Run(s.name, func(t *testing.T) { test(t, s) })
		}
	}
}

// A fullCache is a cluster with little memory, in which every node mounts the whole bucket.
type fullCache struct {
	*testing.T
	shape
	c      *cluster.Cluster
	store  *origin.Memory // nil if the origin is writable
	dirs   map[*cluster.Node]string
	rng    *rand.Rand
	epochs int
}

type fileSet = map[string]dataset.Random

func startFullCache(t *testing.T, s shape, store *origin.Memory, flags ...string) *fullCache {
	opts := cluster.Options{Nodes: s.nodes, CacheSize: fmt.Sprint(s.cacheBytes)}
	opts.Flags = append(flags, "--memory", "96Mi", "--stripe-threshold", "16Mi", "--chunk-size", "2Mi", "--min-free", "1Mi")
	if store != nil {
		opts.Origin.Store = store
	}
	return &fullCache{T: t, shape: s, c: start(t, opts), store: store, rng: rand.New(rand.NewPCG(seed, 0))}
}

func (f *fullCache) mountFlags() []string {
	if f.tenant {
		return credentials(f.T, f.c.Origin.AccessKey, f.c.Origin.SecretKey)
	}
	return nil
}

func (f *fullCache) mount() { f.dirs = mount(f.T, f.c, bucketURI, f.mountFlags()...) }

// count returns the number of files in the given multiple of the cluster's cache.
func (f *fullCache) count(multiple float64) int {
	return int(multiple * float64(f.nodes) * float64(f.cacheBytes/1024) / float64(f.fileBytes/1024))
}

// dataset creates files of the given multiple of the cluster's cache.
func (f *fullCache) dataset(prefix string, multiple float64) fileSet {
	if f.store == nil {
		return put(f.T, f.c, prefix, f.count(multiple), f.fileBytes)
	}
	return putInMemory(f.store, prefix, f.count(multiple), f.fileBytes)
}

// epoch reads the files in random order, on another node each time. It returns how many copies the origin sent.
func (f *fullCache) epoch(files fileSet) float64 { return f.pacedEpoch(files, true, 0) }

func (f *fullCache) pacedEpoch(files fileSet, shuffle bool, atLeast time.Duration) float64 {
	keys := slices.Sorted(maps.Keys(files))
	if shuffle {
		f.rng.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	}
	dir := f.dirs[f.c.Nodes[f.epochs%f.nodes]]
	f.epochs++
	f.c.Origin.Reset()
	start := time.Now()
	for i, key := range keys {
		time.Sleep(time.Until(start.Add(atLeast * time.Duration(i) / time.Duration(len(keys))))) // the job computes
		f.read(filepath.Join(dir, key), files[key])
	}
	return f.copiesOf(files)
}

func (f *fullCache) copiesOf(files fileSet) float64 {
	return float64(f.c.Origin.Requests().Of(origin.OpGet).WithoutHedges().Bytes()) / float64(sizeOf(files))
}

// read verifies a file, and drops it from the page cache.
func (f *fullCache) read(path string, want dataset.Random) {
	file, err := os.Open(path)
	must(f.T, err)
	defer file.Close()
	got := make([]byte, want.Size)
	piece := len(got)
	if f.records {
		piece = 64 << 10
	}
	for _, i := range f.rng.Perm(len(got) / piece) {
		_, err := file.ReadAt(got[i*piece:][:piece], int64(i*piece))
		must(f.T, err)
	}
	if !bytes.Equal(got, want.Bytes()) {
		f.Fatalf("%s has wrong bytes", path)
	}
	must(f.T, unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))
}

func (f *fullCache) want(what string, copies, most float64) {
	f.Helper()
	f.Logf("%s: %.3f copies", what, copies)
	if copies > most {
		f.Errorf("%s cost over %v copies", what, most)
	}
}

func (f *fullCache) run(code int, args ...string) string {
	f.Helper()
	r, _ := f.c.Nodes[0].Run(args...)
	if r.Code != code {
		f.Fatalf("%v: exit code %d, want %d:\n%s", args, r.Code, code, tail(r.Stdout+r.Stderr, 2000))
	}
	return r.Stdout + r.Stderr
}

// source returns the argument with which warm loads a prefix for the mounts. Tenants have their own part of the cache.
func (f *fullCache) source(prefix string) string {
	if f.tenant {
		return filepath.Join(f.dirs[f.c.Nodes[0]], prefix)
	}
	return bucketURI + prefix
}

// expire lets the protection end, and then looks at the data in ways that must not renew it.
func (f *fullCache) expire(prefix string) {
	time.Sleep(shortProtection + time.Second)
	f.run(0, "status")
	_, _ = f.c.Nodes[0].Run("warm", "--check", bucketURI+prefix) // not all of it need be cached
}

// SEMANTICS K1: With the default `--cache-policy epoch`, mounted data that was read within `--protect-for` is not
// evicted for data that is downloaded once or twice. After that time, it makes room for new data.
func TestFullCacheReplacesExpiredData(t *testing.T) {
	forEachShape(t, func(t *testing.T, s shape) {
		f := startFullCache(t, s, origin.NewMemory(), "--protect-for", shortProtection.String())
		old, next, warmed := f.dataset("old/", 1.15), f.dataset("new/", 0.5), f.dataset("warmed/", 0.6)
		f.mount()
		f.epoch(old)
		f.expire("old/")
		f.epoch(next)
		f.want("the second epoch", f.epoch(next), 0.1)
		f.expire("new/")
		f.run(0, "warm", f.source("warmed/"))
		f.want("an epoch after a warm-up", f.epoch(warmed), 0)
		f.expire("warmed/")
		f.want("an epoch after a pause", f.epoch(warmed), 0)
	})
}

func TestFullCacheCountsAWarmUpAsARead(t *testing.T) {
	forEachShape(t, func(t *testing.T, s shape) {
		f := startFullCache(t, s, origin.NewMemory())
		warmed, checked := f.dataset("warmed/", 0.25), f.dataset("checked/", 0.5)
		f.dataset("new/", 0.35)
		f.mount()
		f.epoch(warmed)
		f.epoch(checked)
		f.run(0, "warm", f.source("warmed/"))
		_, _ = f.c.Nodes[0].Run("warm", "--check", bucketURI+"checked/") // fails for a tenant's data
		f.run(0, "warm", "--force", f.source("new/"))
		f.want("the dataset that was read first", f.epoch(warmed), 0)
	})
}

func TestFullCacheReplacesFreshData(t *testing.T) {
	forEachShape(t, func(t *testing.T, s shape) {
		f := startFullCache(t, s, origin.NewMemory())
		old, next, warmed := f.dataset("old/", 1.15), f.dataset("new/", 0.5), f.dataset("warmed/", 0.3)
		f.dataset("huge/", 1.5)
		f.mount()
		f.epoch(old)
		f.epoch(next)
		awaitOutput(t, f.c.Nodes[0], `(?s)is not being cached.*warm --force`, "status", f.dirs[f.c.Nodes[0]])
		metrics, err := f.c.Nodes[0].Metrics()
		must(t, err)
		if metrics.Sum("shardwell_cache_refused_bytes_total") == 0 {
			t.Error("no refused bytes are counted")
		}
		f.epoch(next)
		f.epoch(next)
		const most = 0.15
		if f.records { // many of them bypass a full cache, so a round of downloads takes two or three epochs
			for range 5 {
				f.epoch(next)
			}
		}
		f.want("the last epoch", f.epoch(next), most)

		if out := f.run(1, "warm", f.source("warmed/")); strings.Contains(out, bucketURI+"old/ (") == f.tenant {
			t.Errorf("only the administrator should learn what holds the space: %s", out)
		}
		f.run(0, "warm", "--force", f.source("warmed/"))
		f.run(3, "warm", "--force", bucketURI+"huge/")
		f.want("an epoch after a forced warm-up", f.epoch(warmed), 0)
		f.want("the dataset that was read last before it", f.epoch(next), most)
	})
}

// The oracle is a cache that keeps what it has stored first, so that each later epoch misses all the rest.
func TestFullCacheKeepsItsPartOfALargeDataset(t *testing.T) {
	forEachShape(t, func(t *testing.T, s shape) {
		for i, tt := range []struct {
			multiple float64
			shuffle  bool
			epoch    time.Duration // unless zero, twice the protection: the most for which the history lasts
		}{{1.25, true, 6 * time.Second}, {2, false, 0}, {1.25, true, 0}, {2, false, 6 * time.Second}} {
			// The first two cases have every value.
			if (i > 0 && !*allShapes) || (i > 1 && *brief) {
				break
			}
			t.Run(fmt.Sprint(tt.multiple, "-", tt.epoch), func(t *testing.T) {
				var flags []string
				if s.name == "striped" || s.name == "small" {
					tt.epoch *= 4 // the reads alone can take longer than the shorter epoch
				}
				if tt.epoch > 0 {
					flags = []string{"--protect-for", (tt.epoch / 2).String()}
				}
				// As on a real disk, the relay reserve must hold the 512 small files that a mount can prefetch. Otherwise
				// they are downloaded again whenever the mount loses track of the order.
				reserveBytes := s.cacheBytes / 64
				if s.name == "small" {
					reserveBytes = 20 << 20
					flags = append(flags, "--relay-reserve", fmt.Sprint(reserveBytes))
				}
				f := startFullCache(t, s, origin.NewMemory(), flags...)
				files := f.dataset("d/", tt.multiple)
				mountFlags := f.mountFlags()
				// A shuffled epoch has about one pair of neighbors, after which the mount fetches the next shard in
				// vain. The oracle knows no such cost, and one of 20 striped files exceeds the allowance.
				if s.name == "striped" && tt.shuffle {
					mountFlags = append(mountFlags, "--prefetch-shards", "0")
				}
				f.dirs = mount(t, f.c, bucketURI, mountFlags...)
				var copies float64
				for range 4 {
					copies += f.pacedEpoch(files, tt.shuffle, tt.epoch)
				}
				// The relay reserve, the subdirectories and each file's header take the rest.
				keptFiles := float64(int64(s.nodes)*(s.cacheBytes-reserveBytes-1<<20)) / float64(s.fileBytes+1<<10)
				allowance := 1.03
				if s.records {
					allowance = 1.25 // even without eviction, rounding to blocks and chunks adds about a fifth
				}
				f.want("four epochs", copies, allowance*(4-3*keptFiles/float64(len(files))))
			})
		}
	})
}

func TestFullCacheWithstandsAStream(t *testing.T) {
	forEachShape(t, func(t *testing.T, s shape) {
		f := startFullCache(t, s, origin.NewMemory())
		files, first, second := f.dataset("d/", 0.5), f.dataset("first/", 1.5), f.dataset("second/", 1.5)
		f.mount()
		f.epoch(files)
		f.pacedEpoch(first, false, 0)
		n := f.c.Nodes[0]
		must(t, n.Stop())
		must(t, n.Start())
		must(t, f.c.WaitMembers(f.nodes))
		f.dirs[n] = mountOn(t, n, bucketURI, f.mountFlags()...)
		f.pacedEpoch(second, false, 0)
		f.want("the dataset after the stream", f.epoch(files), 0.02)
	})
}

func TestFullCacheWithstandsSaves(t *testing.T) {
	forEachShape(t, func(t *testing.T, s shape) {
		f := startFullCache(t, s, nil)
		files := f.dataset("d/", 0.5)
		f.mount()
		f.epoch(files)
		writable := mount(t, f.c, bucketURI, append(f.mountFlags(), "--writable")...)
		var newest fileSet
		for step := range 12 {
			newest = make(fileSet)
			for i := range f.count(1.0 / 6) {
				key := fmt.Sprintf("run/%d/%d", step, i)
				newest[key] = dataset.Random{Seed: seed + hash(key), Size: f.fileBytes}
				path := filepath.Join(writable[f.c.Nodes[i%f.nodes]], key)
				must(t, os.MkdirAll(filepath.Dir(path), 0o755))
				must(t, os.WriteFile(path, newest[key].Bytes(), 0o644))
			}
		}
		f.want("the dataset after the saves", f.epoch(files), 0.05)
		f.dirs = writable
		f.want("the newest save", f.epoch(newest), 0.05)
	})
}

// startUsedCluster returns nodes whose disks are full of data that no mount or pin needs.
func startUsedCluster(t *testing.T, s shape, nodes int) *fullCache {
	s.nodes = nodes
	f := startFullCache(t, s, origin.NewMemory())
	f.dataset("unused/", 1.3)
	f.run(3, "warm", "--force", bucketURI+"unused/")
	return f
}

func TestFullCacheKeepsWhatGetHasRead(t *testing.T) {
	forEachShape(t, func(t *testing.T, s shape) {
		f := startUsedCluster(t, s, 2)
		files := f.dataset("d/", 0.5)
		f.run(0, "get", bucketURI+"d/", t.TempDir())
		f.c.Origin.Reset()
		f.run(0, "get", bucketURI+"d/", t.TempDir())
		f.want("the second get", f.copiesOf(files), 0.05)
	}, "records", "tenant")
}

func TestFullCacheKeepsPinsDuringAJoin(t *testing.T) {
	forEachShape(t, func(t *testing.T, s shape) {
		f := startUsedCluster(t, s, 2)
		pinned, other := f.dataset("pinned/", 0.4), f.dataset("other/", 0.3)
		f.run(0, "warm", "--pin=1h", bucketURI+"pinned/")
		dirs := mount(t, f.c, bucketURI+"other/", f.mountFlags()...)
		f.c.Origin.Reset()
		_, err := f.c.AddNode()
		must(t, err)
		must(t, f.c.WaitMembers(3))
		must(t, readAll(dirs, "other/", other))
		eventually(t, 2*time.Minute, "the pin is complete", func() (bool, string) {
			r, err := f.c.Nodes[0].Run("warm", "--check", bucketURI+"pinned/")
			return err == nil, r.Stderr
		})
		again := f.c.Origin.Requests().Of(origin.OpGet).Where(func(r origin.Request) bool { return pinned[r.Key].Size > 0 })
		f.want("the pin", float64(again.Bytes())/float64(sizeOf(pinned)), 0)
	}, "records")
}

func TestFullCacheDrains(t *testing.T) {
	forEachShape(t, func(t *testing.T, s shape) {
		f := startUsedCluster(t, s, 3)
		// This makes the first node's unused data the oldest. The others' shares may or may not fit.
		_, _ = f.c.Nodes[0].Run("warm", "--force", "--nodes", "n2,n3", bucketURI+"unused/")
		files := f.dataset("d/", 0.4)
		dirs := map[int]string{0: mountOn(t, f.c.Nodes[1], bucketURI+"d/", f.mountFlags()...)}
		must(t, readAll(dirs, "d/", files))
		if out := f.run(0, "drain"); !strings.Contains(out, "dropped") {
			t.Errorf("the drain reports no dropped data: %s", out)
		}
		f.c.Origin.Reset()
		dirs[0] = mountOn(t, f.c.Nodes[2], bucketURI+"d/", f.mountFlags()...)
		must(t, readAll(dirs, "d/", files))
		f.want("an epoch after the drain", f.copiesOf(files), 0)
	}, "records")
}

func TestFullCacheFillsAQuota(t *testing.T) {
	f := startUsedCluster(t, shapes[0], 1)
	files := f.dataset("d/", 0.8)
	dirs := mount(t, f.c, bucketURI+"d/", "--quota", fmt.Sprint(sizeOf(files)/2))
	for range 4 { // repeated downloads must neither exceed the quota nor replace what is in it
		f.c.Origin.Reset()
		for _, key := range slices.Sorted(maps.Keys(files)) {
			f.read(filepath.Join(dirs[f.c.Nodes[0]], filepath.Base(key)), files[key])
		}
	}
	copies := f.copiesOf(files)
	f.want("the fourth epoch", copies, 0.6)
	if copies < 0.3 { // the memory holds a little too
		t.Error("the dataset has more than its quota")
	}
}

func TestFullCacheBesideANodeWithoutOrigin(t *testing.T) {
	f := startUsedCluster(t, shapes[0], 3)
	files := f.dataset("d/", 0.2)
	dirs := mount(t, f.c, bucketURI+"d/")
	f.c.Origin.Reset()
	f.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Client == f.c.Nodes[2].Host.IP {
			return &origin.Fault{Reset: true}
		}
		return nil
	})
	must(t, readAll(dirs, "d/", files))
	f.want("an epoch on every node", f.copiesOf(files), 1.05)
}

// A slicedModel has shards of equal tensors, of which each rank reads an equal part.
type slicedModel struct {
	shards, tensors, tensorBytes, ranks int
}

const modelHeaderBytes = 4096

func (m slicedModel) name(shard int) string {
	return fmt.Sprintf("model-%05d-of-%05d.safetensors", shard+1, m.shards)
}

// put stores the model below prefix, and returns the content of each shard.
func (m slicedModel) put(store *origin.Memory, prefix string) []byte {
	data := dataset.Random{Seed: seed, Size: int64(modelHeaderBytes + m.tensors*m.tensorBytes)}.Bytes()
	var entries []string
	for i := range m.tensors {
		const entry = `"layers.%d.weight":{"dtype":"U8","shape":[%d,1024],"data_offsets":[%d,%d]}`
		entries = append(entries, fmt.Sprintf(entry, i, m.tensorBytes/1024, i*m.tensorBytes, (i+1)*m.tensorBytes))
	}
	binary.LittleEndian.PutUint64(data, modelHeaderBytes-8)
	copy(data[8:], fmt.Sprintf("%-*s", modelHeaderBytes-8, "{"+strings.Join(entries, ",")+"}"))
	store.PutReader(prefix+"config.json", strings.NewReader("{}"), 2, "01")
	for shard := range m.shards {
		store.PutReader(prefix+m.name(shard), bytes.NewReader(data), int64(len(data)), "02")
	}
	return data
}

// load reads and verifies the slices of one rank.
func (m slicedModel) load(dir string, rank int, want []byte) error {
	_, err := os.ReadFile(filepath.Join(dir, "config.json"))
	got := make([]byte, m.tensorBytes/m.ranks)
	for shard := 0; shard < m.shards && err == nil; shard++ {
		var file *os.File
		file, err = os.Open(filepath.Join(dir, m.name(shard)))
		if err != nil {
			return err
		}
		_, err = file.Read(got[:modelHeaderBytes])
		for i := 0; i < m.tensors && err == nil; i++ {
			off := modelHeaderBytes + i*m.tensorBytes + rank*len(got)
			_, err = file.ReadAt(got, int64(off))
			if err == nil && !bytes.Equal(got, want[off:][:len(got)]) {
				err = fmt.Errorf("%s has wrong bytes at %d", file.Name(), off)
			}
		}
		err = errors.Join(err, file.Close())
	}
	return err
}

func TestFullCacheLoadsSlicesLikeAnEmptyOne(t *testing.T) {
	m := slicedModel{shards: 4, tensors: 16, tensorBytes: 2 << 20, ranks: 4}
	f := startFullCache(t, shape{nodes: 2, cacheBytes: 272 << 20, fileBytes: 2 << 20}, origin.NewMemory(), "--relay-reserve", "132Mi")
	fresh, data := f.dataset("fresh/", 0.7), m.put(f.store, "first/")
	m.put(f.store, "second/")
	f.mount()
	load := func(prefix string) (requests, bytes float64) {
		f.c.Origin.SetProfile(origin.Profile{FirstByte: 30 * time.Millisecond})
		defer f.c.Origin.SetProfile(origin.Profile{})
		f.c.Origin.Reset()
		start := time.Now()
		var ranks errgroup.Group
		for rank := range m.ranks {
			ranks.Go(func() error { return m.load(filepath.Join(f.dirs[f.c.Nodes[rank/2]], prefix), rank, data) })
		}
		must(t, ranks.Wait())
		gets := f.c.Origin.Requests().Of(origin.OpGet).WithoutHedges()
		t.Logf("%s: %v in %v", prefix, gets, time.Since(start))
		return float64(len(gets)), float64(gets.Bytes())
	}
	onEmpty, _ := load("first/")
	f.epoch(fresh)
	onFull, bytes := load("second/")
	f.want("the model", bytes/float64(m.shards*len(data)), 1.05)
	// The usual ratio is 1.1, and over 3 if the owners drop their hints. On a busy machine, ranks overtake some hints.
	if onFull > 2*onEmpty {
		t.Errorf("%v requests on full caches, and %v on empty ones", onFull, onEmpty)
	}
}
