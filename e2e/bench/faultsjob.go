package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

const (
	faultShardBytes = 6 << 20
	// healthySteps precede the fault. The first of them is not measured, because it opens the connections.
	healthySteps = 9
)

// A steppedJob has the healthy nodes compute in lockstep. During each step, every rank looks up and reads a shard
// that no node has read before, which takes a fifth of its link.
type steppedJob struct {
	*sickCluster
	step   time.Duration
	data   []byte   // of every shard
	names  []string // of the shards yet to be read
	mounts []string
}

// A steppedResult describes the steps before or after the fault.
type steppedResult struct {
	Speed         float64   // time of the computation over the total
	Seconds       []float64 // of each step's slowest shard, from its lookup to its last byte
	LookupSeconds float64   // of the slowest lookup
}

// faultsJob measures once for each row how much a sick node that is not part of a job delays it.
func (b *bench) faultsJob() error {
	rows, err := b.faults.selected(tenthLink, hundredthLink, slowDisk, slowPath, littleCPU)
	for i := 0; i < len(rows) && err == nil; i++ {
		opts := cluster.Options{Flags: []string{"--memory", "256Mi"}}
		err = withSickNode(rows[i], b.faults.mbit, opts, b.jobBesideFault)
	}
	return err
}

func (b *bench) jobBesideFault(c *sickCluster) error {
	j := &steppedJob{sickCluster: c, data: dataset.Random{Seed: seed, Size: faultShardBytes}.Bytes()}
	j.step = time.Duration(5 * transferSeconds(faultShardBytes, c.mbit) * float64(time.Second))
	steps := max(1, int(b.faults.duration/j.step))
	shards := (healthySteps + steps) * healthyNodes
	if err := j.prepare(shards); err != nil {
		return err
	}
	shares, sharesErr := ownedShares(c.Cluster, "shards/")
	saves, mountErr := mountCheckpoints(c.Nodes[0])
	_, firstErr := j.run(1)
	stop := b.traceLinks(c.Cluster, c.mbit)
	healthy, healthyErr := j.run(healthySteps - 1)
	faultErr := c.afflict()
	sick, err := j.run(steps)
	evidence := map[string]any{"healthy": healthy, "sick": sick, "timeline": stop()}
	if err := errors.Join(sharesErr, mountErr, firstErr, healthyErr, faultErr, err); err != nil {
		return err
	}
	size := float64(shards * faultShardBytes)
	extra := (float64(c.Origin.Requests().Bytes()) - size) / (shares[healthyNodes] * size)
	b.emit("sick_job_over_healthy", []float64{sick.Speed / healthy.Speed}, evidence,
		"%s, %d steps of %v; target 0.93", c.fault, steps, j.step)
	b.emit("sick_longest_call_s", []float64{slices.Max(sick.Seconds)}, nil,
		"%s; all calls for one shard together; target 3", c.fault)
	b.emit("sick_extra_origin_over_owned", []float64{extra}, nil, "%s, job; target 1.1", c.fault)
	return j.checkSave(saves[0])
}

// prepare creates and mounts the shards. They are cached, unless the fault concerns the origin.
func (j *steppedJob) prepare(shards int) error {
	for _, i := range rand.Perm(shards) {
		name := fmt.Sprintf("%04d.tar", i)
		j.names = append(j.names, name)
		if err := put(j.Cluster, "shards/"+name, bytes.NewReader(j.data), faultShardBytes); err != nil {
			return err
		}
	}
	const uri = "s3://" + bucket + "/shards/"
	if j.fault != slowPath {
		if _, err := j.Nodes[0].RunWithin(5*time.Minute, "warm", uri); err != nil {
			return err
		}
	}
	for _, n := range j.Nodes[:healthyNodes] {
		// With this consistency, every open asks the owner of the name.
		dir, err := n.Mount(uri, "--background-fill", "off", "--consistency", "open")
		if err != nil {
			return err
		}
		j.mounts = append(j.mounts, dir)
	}
	return nil
}

func (j *steppedJob) run(steps int) (result steppedResult, _ error) {
	start := time.Now()
	lookups := make([]time.Duration, healthyNodes)
	for range steps {
		took, err := atOnce(healthyNodes, func(rank int) error {
			path := filepath.Join(j.mounts[rank], j.names[rank])
			begin := time.Now()
			if _, err := os.Stat(path); err != nil {
				return err
			}
			lookups[rank] = max(lookups[rank], time.Since(begin))
			return scanFile(path, faultShardBytes, func(off int64, p []byte) bool {
				return bytes.HasPrefix(j.data[off:], p)
			})
		})
		if err != nil {
			return result, err
		}
		j.names = j.names[healthyNodes:]
		result.Seconds = append(result.Seconds, took.Round(10*time.Millisecond).Seconds())
		time.Sleep(j.step - took)
	}
	result.Speed = float64(steps) * j.step.Seconds() / time.Since(start).Seconds()
	result.LookupSeconds = slices.Max(lookups).Seconds()
	return result, nil
}

// checkSave saves a file with peer durability while the node is sick, and checks that it reaches the bucket.
func (j *steppedJob) checkSave(dir string) error {
	want := j.data[:1<<20]
	client, err := j.Origin.Client()
	if err := errors.Join(err, saveFile(filepath.Join(dir, "saved"), want, 1)); err != nil {
		return err
	}
	return until(func() error {
		object, err := client.GetObject(context.Background(), bucket, "run/saved", minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		defer object.Close()
		got, err := io.ReadAll(object)
		if err == nil && !bytes.Equal(got, want) {
			return errors.New("the saved file has the wrong contents in the bucket")
		}
		return err
	})
}
