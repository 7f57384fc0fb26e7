package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A coldCase is a number of files of one size that are read at the same time.
type coldCase struct {
	files int
	mib   int64
}

func (c coldCase) String() string { return fmt.Sprintf("%dx%dMiB", c.files, c.mib) }

func (c coldCase) key(i int) string { return fmt.Sprintf("%v/shard-%d.tar", c, i) }

// A mounter creates an empty mount of the bucket.
type mounter func() (dir string, unmount func(), err error)

// coldMounts compares the first read on one node with other FUSE clients at the speed of S3. Each of
// them runs with 16 and with 32 streams, and its better time counts.
func (b *bench) coldMounts() error {
	cases := []coldCase{{1, 256}, {1, b.mib}, {4, 256}}
	m := origin.NewMemory()
	for _, c := range cases {
		for i := range c.files {
			putTiled(m, c.key(i), c.mib<<20)
		}
	}
	return with(cluster.Options{Nodes: 1, Origin: origin.Options{Store: m}}, func(c *cluster.Cluster) error {
		c.Origin.SetProfile(s3Profile)
		var speedups []float64
		for _, files := range cases {
			samples, seconds, err := clientRun{Cluster: c}.compareMounts(files, b.rounds)
			if err != nil {
				return err
			}
			b.emit("cold_vs_best_mount_case", samples, seconds, "case %v; the evidence is in seconds", files)
			speedups = append(speedups, median(samples))
		}
		b.emit("cold_vs_best_mount", []float64{slices.Min(speedups)}, speedups,
			"worst case of: time of the best of rclone and s3fs / Shardwell, at 80 MB/s and 30 ms; target 1.2")
		return nil
	})
}

// compareMounts returns Shardwell's speedup in each round, and all times by client.
func (r clientRun) compareMounts(c coldCase, rounds int) (speedups []float64, seconds map[string][]float64, _ error) {
	const product = "shardwell"
	mounters := map[string]mounter{product: func() (string, func(), error) {
		dir, err := restartEmpty(r.Nodes[0], "s3://"+bucket)
		return dir, func() {}, err
	}}
	for _, streams := range []int{directStreams / 2, directStreams} {
		mounters[fmt.Sprint("rclone_", streams)] = func() (string, func(), error) { return r.mountRclone(streams) }
		mounters[fmt.Sprint("s3fs_", streams)] = func() (string, func(), error) { return r.mountS3FS(streams) }
	}
	seconds = make(map[string][]float64)
	for round := range rounds {
		var others []float64
		for name, mount := range mounters {
			took, err := readCold(mount, c)
			if err != nil {
				return nil, nil, fmt.Errorf("%s, %v: %w", name, c, err)
			}
			seconds[name] = append(seconds[name], took.Seconds())
			if name != product {
				others = append(others, took.Seconds())
			}
		}
		speedups = append(speedups, slices.Min(others)/seconds[product][round])
	}
	return speedups, seconds, nil
}

// readCold times reading the files of c from a new mount, after it has looked them up.
func readCold(mount mounter, c coldCase) (time.Duration, error) {
	dir, unmount, err := mount()
	if err != nil {
		return 0, err
	}
	defer unmount()
	for i := range c.files {
		if _, err := os.Stat(filepath.Join(dir, c.key(i))); err != nil {
			return 0, err
		}
	}
	return atOnce(c.files, func(i int) error {
		_, err := readFile(filepath.Join(dir, c.key(i)), c.mib<<20)
		return err
	})
}

func (r clientRun) mountS3FS(streams int) (string, func(), error) {
	return r.mountWith("s3fs/bin/s3fs", func(dir string) []string {
		return []string{bucket, dir, "-f", "-o", fmt.Sprintf(
			"ro,url=%s,use_path_request_style,compat_dir,multipart_size=8,max_thread_count=%d,tmpdir=%s",
			r.Origin.Endpoint(), streams, r.Cage.Dir)}
	})
}
