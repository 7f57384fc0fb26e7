package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// seed determines all benchmark data.
const seed = 42

// with starts a cluster, creates the bucket, calls f and closes the cluster.
func with(opts cluster.Options, f func(*cluster.Cluster) error) (err error) {
	c, err := cluster.Start(opts)
	if c == nil {
		return err
	}
	defer func() {
		if err != nil {
			say("logs:\n%s", c.Logs(15))
		}
		err = errors.Join(err, c.Close())
	}()
	if err != nil {
		return err
	}
	if opts.Origin.Store == nil {
		if err := c.Origin.MakeBucket(context.Background(), bucket); err != nil {
			return err
		}
	}
	return f(c)
}

func put(c *cluster.Cluster, key string, r io.Reader, size int64) error {
	_, err := c.Origin.Put(context.Background(), bucket, key, r, size)
	return err
}

// untilWait is the timeout of until.
const untilWait = 30 * time.Second

// until polls until f returns nil.
func until(f func() error) error {
	deadline := time.Now().Add(untilWait)
	for {
		err := f()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("not within %v: %w", untilWait, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// cpuOf returns the total CPU time that nodes have used.
func cpuOf(nodes ...*cluster.Node) (time.Duration, error) {
	var sum time.Duration
	for _, n := range nodes {
		d, err := n.Proc.CPU()
		if err != nil {
			return 0, err
		}
		sum += d
	}
	return sum, nil
}

// cloudProfile returns an S3-like origin with the given rate per response.
func cloudProfile(mbps float64) origin.Profile {
	return origin.Profile{
		Rate: int64(mbps * 1e6), FirstByte: 50 * time.Millisecond,
		TailShare: 0.01, Tail: 200 * time.Millisecond, Seed: seed,
	}
}

// putTiled stores a generated object.
func putTiled(m *origin.Memory, key string, size int64) dataset.Tiled {
	data := dataset.Tiled{Tile: tile(), Size: size}
	m.PutReader(key, data, size, fmt.Sprintf("%032x", size))
	return data
}

// mountOnAll mounts the bucket on every node.
func mountOnAll(c *cluster.Cluster) ([]string, error) { return mountPrefixOnAll(c, "") }

// mountPrefixOnAll mounts a prefix, which is empty or starts with a slash, on every node.
func mountPrefixOnAll(c *cluster.Cluster, prefix string) (mounts []string, err error) {
	for _, n := range c.Nodes {
		mnt, err := n.Mount("s3://" + bucket + prefix)
		if err != nil {
			return nil, err
		}
		mounts = append(mounts, mnt)
	}
	return mounts, nil
}

// tile returns the random bytes that generated objects repeat.
var tile = sync.OnceValue(func() []byte { return dataset.Random{Seed: seed, Size: 16<<20 + 4093}.Bytes() })
