package main

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// Numbers of sidecars at startup, and the size of the one real cached object.
var restartSidecars = []int{1_000, 10_000, 100_000}

const restartObjectBytes = 1 << 20

// restart measures the time from process start to the first read after a crash, for several cache
// sizes.
func (b *bench) restart() error {
	// Disable scrubbing, which would remove the cloned sidecars.
	opts := cluster.Options{Nodes: 1, Flags: []string{"--scrub-rate", "0"}}
	return with(opts, func(c *cluster.Cluster) error {
		n := c.Nodes[0]
		data := dataset.Random{Seed: seed, Size: restartObjectBytes}
		if err := put(c, "d/one", data.Reader(), restartObjectBytes); err != nil {
			return err
		}
		if err := restartRead(n, data); err != nil {
			return err
		}
		if err := n.Stop(); err != nil {
			return err
		}
		have := 1
		growth := make(map[string]any)
		var samples []float64
		for _, count := range restartSidecars {
			if err := cloneSidecars(n.CacheDir, count-have); err != nil {
				return err
			}
			have = count
			samples = nil
			var reads, rss []float64
			for range b.rounds {
				c.Origin.Reset()
				began := time.Now()
				if err := n.Start(); err != nil {
					return err
				}
				started := time.Since(began)
				if err := restartRead(n, data); err != nil {
					return err
				}
				samples = append(samples, float64(time.Since(began).Microseconds())/1000)
				reads = append(reads, float64(started.Microseconds())/1000)
				if got := c.Origin.Requests().Bytes(); got > 0 {
					return fmt.Errorf("%d sidecars: the first read took %d bytes from the origin: the cache was not found", count, got)
				}
				_, peak, err := n.Proc.Memory()
				if err != nil {
					return err
				}
				rss = append(rss, float64(peak)/(1<<20))
				if err := n.Kill(); err != nil {
					return err
				}
			}
			growth[fmt.Sprint(count)] = map[string]any{"firstReadMS": samples, "untilItAnswersMS": reads, "peakMiB": rss}
		}
		b.emit("restart_ms", samples, growth, "from the start of the process to the first MiB read through a mount, after kill -9, with %d sidecars in the cache directory (clones of one; the page cache is warm); evidence: growth; target 2000", have)
		return nil
	})
}

// restartRead mounts and reads the one object.
func restartRead(n *cluster.Node, data dataset.Random) error {
	mnt, err := n.Mount("s3://" + bucket + "/d")
	if err != nil {
		return err
	}
	return dataset.CompareFile(filepath.Join(mnt, "one"), data)
}

// cloneSidecars copies the only cached object to count random IDs, to simulate a large cache.
func cloneSidecars(dir string, count int) error {
	metas, err := filepath.Glob(filepath.Join(dir, "objects", "*", "*.meta"))
	if err != nil || len(metas) == 0 {
		return fmt.Errorf("no sidecar in %s: %v", dir, err)
	}
	meta, err := os.ReadFile(metas[0])
	if err != nil {
		return err
	}
	for range count {
		var id [16]byte
		_, _ = rand.Read(id[:]) // never fails
		name := hex.EncodeToString(id[:])
		folder := filepath.Join(dir, "objects", name[:2])
		if err := os.MkdirAll(folder, 0o700); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(folder, name+".meta"), meta, 0o700); err != nil {
			return err
		}
		f, err := os.Create(filepath.Join(folder, name+".data"))
		if err != nil {
			return err
		}
		err = f.Truncate(restartObjectBytes)
		if closeErr := f.Close(); err == nil {
			err = closeErr
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Parameters of the verify benchmark.
const (
	verifyObjects     = 32
	verifyObjectBytes = 32 << 20
	verifyReadBytes   = 256 << 10 // baseline read size, equal to the block size
)
