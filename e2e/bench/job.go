package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A job whose readers are as fast as they can be: two epochs over tar shards, and then one checkpoint that
// all nodes restore at once.
const (
	jobNodes           = 3
	jobWorkers         = 2 // per node
	jobShards          = 18
	jobShardMB         = 51
	jobCheckpointBytes = 512 << 20

	checkpointKey = "model/checkpoint.pt"
)

// s3Profile is an origin with the speed of S3.
var s3Profile = origin.Profile{Rate: 80e6, FirstByte: 30 * time.Millisecond}

// usage holds sums over the running daemons.
type usage struct {
	CPUSeconds float64 `json:",omitempty"`
	PeakMiB    int64   `json:",omitempty"` // resident, since their start
}

// measureUsage returns what the daemons use during f, which must not start or stop any.
func measureUsage(c *cluster.Cluster, f func() error) (u usage, _ error) {
	var running []*cluster.Node
	for _, n := range c.Nodes {
		if n.Running() {
			running = append(running, n)
		}
	}
	before, err := cpuOf(running...)
	if err := errors.Join(err, f()); err != nil {
		return u, err
	}
	for _, n := range running {
		_, peak, err := n.Proc.Memory()
		if err != nil {
			return u, err
		}
		u.PeakMiB += peak >> 20
	}
	after, err := cpuOf(running...)
	u.CPUSeconds = float64((after - before).Milliseconds()) / 1000
	return u, err
}

// A phase describes one read on all nodes.
type phase struct {
	Seconds        float64
	OriginRequests string
	usage
}

// readPhase distributes keys over the workers of all nodes, which read and verify them. Each node has the
// keys' directory as its entry in mounts.
func readPhase(c *cluster.Cluster, s *fileStore, mounts []string, workers int, keys []string) (phase, error) {
	c.Origin.Reset()
	readers := len(mounts) * workers
	var took time.Duration
	used, err := measureUsage(c, func() (err error) {
		took, err = atOnce(readers, func(reader int) error {
			runtime.LockOSThread() // mounts tell readers apart by thread
			defer runtime.UnlockOSThread()
			for i := reader; i < len(keys); i += readers {
				path := filepath.Join(mounts[reader%len(mounts)], filepath.Base(keys[i]))
				if err := s.files[keys[i]].compare(path); err != nil {
					return err
				}
			}
			return nil
		})
		time.Sleep(200 * time.Millisecond) // include the cache writes that follow the last read
		return err
	})
	return phase{took.Seconds(), c.Origin.Requests().String(), used}, err
}

// restorePhase reads the checkpoint on all nodes at once.
func restorePhase(c *cluster.Cluster, s *fileStore, mounts []string) (phase, error) {
	return readPhase(c, s, mounts, 1, slices.Repeat([]string{checkpointKey}, len(mounts)))
}

// A coldRestore is a restore on a new cluster.
type coldRestore struct {
	nodes   int
	bytes   int64
	profile origin.Profile
	link    cage.Link // of the origin and of each node
}

var cappedRestore = coldRestore{
	nodes: jobNodes, bytes: jobCheckpointBytes,
	profile: origin.Profile{Rate: s3Profile.Rate, FirstByte: s3Profile.FirstByte, TotalRate: 100e6},
}

func (r coldRestore) measure(build string) (p phase, err error) {
	err = withFileStore(func(s *fileStore) error {
		if err := s.addCheckpoint(checkpointKey, r.bytes); err != nil {
			return err
		}
		opts := buildCluster(build, r.nodes, s)
		opts.OriginLink = r.link
		opts.NodeLink = r.link
		return with(opts, func(c *cluster.Cluster) error {
			c.Origin.SetProfile(r.profile)
			mounts, err := mountPrefixOnAll(c, "/model")
			if err == nil {
				p, err = restorePhase(c, s, mounts)
			}
			return err
		})
	})
	return p, err
}

// compareJob measures the job's time, and the CPU time and peak memory of its daemons.
func (b *bench) compareJob() error {
	return withFileStore(func(s *fileStore) error {
		err := errors.Join(s.addShards("train", jobShards, jobShardMB), s.addCheckpoint(checkpointKey, jobCheckpointBytes))
		if err != nil {
			return err
		}
		return b.compare(func(t *trial) error {
			return with(buildCluster(t.build, jobNodes, s), func(c *cluster.Cluster) error { return runJob(c, s, t) })
		})
	})
}

func runJob(c *cluster.Cluster, s *fileStore, t *trial) error {
	c.Origin.SetProfile(s3Profile)
	shards, errShards := mountPrefixOnAll(c, "/train")
	models, errModels := mountPrefixOnAll(c, "/model")
	if err := errors.Join(errShards, errModels); err != nil {
		return err
	}
	rng := rand.New(rand.NewPCG(seed, uint64(t.round)))
	cpu := 0.0
	for epoch := range 2 {
		var keys []string
		for _, shard := range rng.Perm(jobShards) {
			keys = append(keys, "train/"+shardName(shard))
		}
		p, err := readPhase(c, s, shards, jobWorkers, keys)
		if err != nil {
			return err
		}
		t.record(fmt.Sprint("job_epoch_", epoch+1), p.Seconds, "s", p)
		cpu += p.CPUSeconds
	}
	p, err := restorePhase(c, s, models)
	t.record("job_restore", p.Seconds, "s", p)
	t.record("job_cpu", cpu+p.CPUSeconds, "s", nil)
	t.record("job_memory", float64(p.PeakMiB), "MiB", nil)
	return err
}
