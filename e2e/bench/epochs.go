package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// Parameters of the hit ratio benchmark. Objects are large enough to make sidecars negligible and
// numerous enough to balance the owners.
const (
	epochNodes   = 3
	epochRounds  = 3 // after the first
	epochReaders = 4 // per node

	// The default memory tier would hold the whole dataset and hide the disk policy. The benchmark
	// shrinks it, and fails if more than this fraction of the reads comes from memory.
	epochMemory         = "64Mi"
	epochMaxMemoryShare = 0.01
	epochMaxUnaccounted = 0.01
)

// shardEpochs measures the hit ratio for a dataset of twice the cluster's cache, counted at the
// origin. The shards exceed both the relay reserve and the memory tier, so that prefetched data can
// be evicted before it is read.
func (b *bench) shardEpochs() error {
	const (
		capacity    = 0.5       // as a fraction of the dataset
		cacheBytes  = 256 << 20 // per node
		objectBytes = 16 << 20
	)
	opts := cluster.Options{Nodes: epochNodes, Flags: []string{"--memory", epochMemory}}
	var sizes []int64
	for range epochNodes {
		sizes = append(sizes, cacheBytes)
		opts.CacheSizes = append(opts.CacheSizes, fmt.Sprint(cacheBytes))
	}
	return with(opts, func(c *cluster.Cluster) error {
		objects := int(float64(epochNodes*cacheBytes/objectBytes) / capacity)
		r := epochRun{c: c, sizes: sizes, most: make([]atomic.Int64, len(sizes)), total: int64(objects) * objectBytes}
		for i := range objects {
			data := dataset.Random{Seed: seed + uint64(i), Size: objectBytes}
			r.data = append(r.data, data)
			if err := put(c, fmt.Sprintf("d/%05d", i), data.Reader(), objectBytes); err != nil {
				return err
			}
		}
		for _, n := range c.Nodes {
			mnt, err := n.Mount("s3://" + bucket + "/d")
			if err != nil {
				return err
			}
			r.mounts = append(r.mounts, mnt)
		}
		stop := r.watch()
		defer stop()
		var hits []float64
		var origin, again, held []int64
		for round := range 1 + epochRounds {
			order := rand.New(rand.NewPCG(seed, uint64(round))).Perm(objects)
			c.Origin.Reset()
			if err := r.read(order); err != nil {
				return err
			}
			requests := c.Origin.Requests()
			got := requests.Bytes()
			origin, again = append(origin, got), append(again, requests.Again())
			bytes, err := r.held()
			if err != nil {
				return err
			}
			held = append(held, bytes)
			if round > 0 {
				hits = append(hits, 1-float64(got)/float64(r.total))
			}
		}
		stop()
		served, err := c.Bytes()
		if err != nil {
			return err
		}
		evidence := map[string]any{
			"servedToReaders": map[string]int64{"origin": served.Origin, "peer": served.Peer, "disk": served.Disk, "memory": served.Memory},
			"readByReaders":   r.total * (1 + epochRounds), "passthroughOpens": served.PassthroughOpens,
			"originBytes": origin, "ofThemSentBefore": again, "heldAfter": held, "datasetBytes": r.total, "cacheBytes": epochNodes * cacheBytes,
			"mostUsedBytes": r.mostUsed(), "budgetBytes": sizes, "looks": r.looks.Load(),
		}
		b.emit("epoch_hit_ratio_half_shards", hits, evidence, "hits of epochs 2 to %d, counted at the origin: %d objects of %d KiB, %d nodes of %d MiB (capacity %.2f of the dataset), each object read once an epoch; target %.2f ± 0.02, blocks used never over the budget",
			1+epochRounds, objects, objectBytes>>10, epochNodes, cacheBytes>>20, capacity, capacity)
		all := float64(r.total * (1 + epochRounds))
		passed := served.PassthroughOpens * objectBytes // nodes do not count passthrough reads
		seen := served.Origin + served.Peer + served.Disk + served.Memory + passed
		switch {
		case float64(served.Memory) > epochMaxMemoryShare*all:
			return fmt.Errorf("invalid disk measurement: %d of %.0f bytes came from memory", served.Memory, all)
		case math.Abs(float64(seen)-all) > epochMaxUnaccounted*all:
			return fmt.Errorf("only %d of %.0f bytes have a known source", seen, all)
		}
		for i, used := range r.mostUsed() {
			if used > sizes[i] {
				return fmt.Errorf("cache directory used %d of %d bytes", used, sizes[i])
			}
		}
		return nil
	})
}

// epochRun is one cluster with its dataset.
type epochRun struct {
	c      *cluster.Cluster
	mounts []string
	data   []dataset.Random
	total  int64
	sizes  []int64        // of the cache directories
	most   []atomic.Int64 // peak usage of each directory, in bytes
	looks  atomic.Int64
}

// held returns the number of distinct dataset bytes cached in the cluster.
func (r *epochRun) held() (int64, error) {
	s, err := r.c.Nodes[0].Status()
	if err != nil || len(s.Datasets) == 0 {
		return 0, fmt.Errorf("status of the dataset: %w", err)
	}
	return s.Datasets[0].CachedBytes, nil
}

func (r *epochRun) mostUsed() (bytes []int64) {
	for i := range r.most {
		bytes = append(bytes, r.most[i].Load())
	}
	return bytes
}

// read distributes the objects over the nodes, and reads and verifies each once.
func (r *epochRun) read(order []int) error {
	var next atomic.Int64
	_, err := atOnce(epochNodes*epochReaders, func(w int) error {
		for {
			i := int(next.Add(1)) - 1
			if i >= len(order) {
				return nil
			}
			if err := r.readOne(r.mounts[w%epochNodes], order[i]); err != nil {
				return err
			}
		}
	})
	return err
}

// readOne reads an object, bypassing the page cache.
func (r *epochRun) readOne(mnt string, i int) error {
	f, err := os.Open(filepath.Join(mnt, fmt.Sprintf("%05d", i)))
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
		return err
	}
	got := make([]byte, r.data[i].Size)
	if _, err := f.ReadAt(got, 0); err != nil {
		return err
	}
	if !bytes.Equal(got, r.data[i].Bytes()) {
		return fmt.Errorf("object %d: wrong bytes", i)
	}
	return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
}

// watch samples the disk usage of the cache directories until stop is called.
func (r *epochRun) watch() (stop func()) {
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(200 * time.Millisecond)
		defer tick.Stop()
		for {
			for i, n := range r.c.Nodes {
				r.most[i].Store(max(r.most[i].Load(), blocksNow(filepath.Join(n.CacheDir, "objects"))))
			}
			r.looks.Add(1)
			select {
			case <-done:
				return
			case <-tick.C:
			}
		}
	})
	return sync.OnceFunc(func() {
		close(done)
		wg.Wait()
	})
}

// blocksNow returns the minimum of three calls to blocksUnder. A single walk can count both an
// evicted file and its replacement.
func blocksNow(dir string) int64 { return min(blocksUnder(dir), blocksUnder(dir), blocksUnder(dir)) }

// blocksUnder returns the allocated bytes of the files under dir.
func blocksUnder(dir string) (sum int64) {
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return nil
		}
		if info, err := e.Info(); err == nil {
			sum += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return nil
	})
	return sum
}
