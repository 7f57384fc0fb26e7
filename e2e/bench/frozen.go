package main

import (
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// frozenMember measures how much longer one node takes to read 40 cold small files while one of five
// members is stopped with SIGSTOP.
func (b *bench) frozenMember() error {
	var stalls, baselines []float64
	for range b.rounds {
		err := with(cluster.Options{Nodes: 5}, func(c *cluster.Cluster) error {
			c.Origin.SetProfile(origin.Profile{FirstByte: 30 * time.Millisecond})
			baseline, err := readColdFiles(c, "healthy", func() error { return nil })
			if err != nil {
				return err
			}
			victim := c.Nodes[4]
			frozen, err := readColdFiles(c, "frozen", func() error { return victim.Proc.Signal(syscall.SIGSTOP) })
			if err != nil {
				return err
			}
			stalls, baselines = append(stalls, (frozen-baseline).Seconds()), append(baselines, baseline.Seconds())
			return victim.Kill()
		})
		if err != nil {
			return err
		}
	}
	b.emit("frozen_member_stall_s", stalls, map[string]any{"healthySeconds": baselines},
		"additional time for 40 cold 100 kB files with 1 of 5 members stopped; target at most 1.5")
	return nil
}

// readColdFiles uploads and mounts files, calls before, and times reading them on the first node.
// The files are in several directories so that metadata requests reach several owners.
func readColdFiles(c *cluster.Cluster, prefix string, before func() error) (time.Duration, error) {
	files := make(map[string]dataset.Random)
	for i := range uint64(40) {
		name, data := fmt.Sprintf("%d/%d", i%10, i), dataset.Random{Seed: seed + i, Size: 100_000}
		files[name] = data
		if err := put(c, prefix+"/"+name, data.Reader(), data.Size); err != nil {
			return 0, err
		}
	}
	dir, err := c.Nodes[0].Mount("s3://" + bucket + "/" + prefix)
	if err != nil {
		return 0, err
	}
	if err := before(); err != nil {
		return 0, err
	}
	start := time.Now()
	for name, data := range files {
		if err := dataset.CompareFile(filepath.Join(dir, name), data); err != nil {
			return 0, err
		}
	}
	return time.Since(start), nil
}
