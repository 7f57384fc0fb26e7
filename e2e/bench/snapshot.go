package main

import (
	"crypto/md5"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// snapshotMount measures the time from `shardwell mount` to the first verified read, for an
// uncached snapshot of one very large directory.
func (b *bench) snapshotMount() error {
	const objects, latency = 10_000_000, 30 * time.Millisecond
	tools, err := cluster.Prepare()
	if err != nil {
		return err
	}
	data := dataset.Random{Seed: seed, Size: 100_000}
	generate := exec.Command("go", "run", "./objstore/manifest/testdata/generate.go",
		"-bucket", bucket, "-objects", fmt.Sprint(objects), "-size", fmt.Sprint(data.Size))
	generate.Dir = tools.Root
	generate.Stderr = os.Stderr
	manifest, err := generate.Output()
	if err != nil {
		return err
	}
	store := origin.NewMemory()
	store.Put("snapshot", manifest)
	var seconds, peakMiB []float64
	for round := range b.rounds {
		key := fmt.Sprintf("d/%08d", (round+1)*(objects-1)/b.rounds)
		store.PutReader(key, data, data.Size, fmt.Sprintf("%x", md5.Sum([]byte(key))))
		err := with(cluster.Options{Nodes: 1, Origin: origin.Options{Store: store}}, func(c *cluster.Cluster) error {
			c.Origin.SetFault(func(origin.Request) *origin.Fault { return &origin.Fault{Delay: latency} })
			start := time.Now()
			dir, err := c.Nodes[0].Mount("s3://"+bucket, "--snapshot", "s3://"+bucket+"/snapshot")
			if err != nil {
				return err
			}
			if err := dataset.CompareFile(filepath.Join(dir, key), data); err != nil {
				return err
			}
			seconds = append(seconds, time.Since(start).Seconds())
			_, peak, err := c.Nodes[0].Proc.Memory()
			peakMiB = append(peakMiB, float64(peak)/(1<<20))
			return err
		})
		if err != nil {
			return err
		}
	}
	evidence := map[string]int{"objects": objects, "manifestBytes": len(manifest)}
	b.emit("snapshot_mount_s", seconds, evidence, "mount and first read, %v origin latency; target at most 2", latency)
	b.emit("snapshot_mount_rss_mib", peakMiB, evidence, "peak RSS of the node, including its heap; target at most 256")
	return nil
}
