package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	trainingWorkload = "workloads.training"

	trainingPrefix = "job"
	warmPrefix     = "other"
	savePrefix     = "saves"

	// All nodes restore this file after the loss of one.
	modelName  = "model.pt"
	modelBytes = 200_000_000

	// The ranges of 8 MiB that a worker of systemParallel keeps in flight. In an epoch they carry over twice its
	// demand at the slowest rate per response, and more would only delay the first batch. A restore requests all at once.
	epochRanges   = 4
	restoreRanges = 32
)

// epochOptions is the input of e2e/loaders/workloads/training.py. Counts are per rank.
type epochOptions struct {
	Ranks                                []rankOptions
	Workers, Steps, FileBytes, SaveBytes int
	Ranges                               int // that a worker without a cache requests at once
	Loader, AsyncSave                    bool
}

// rankOptions holds the files of one rank.
type rankOptions struct {
	NetNS       string
	Data, Saves string   // directories or URIs
	Files       []string // in Data
	Checkpoint  string   // in Saves
}

// An epochResult describes one epoch. An origin request counts in the epoch in which it ends.
type epochResult struct {
	Utilization    float64
	Seconds        float64
	Stalls         string  // STEP:SECONDS for each wait above 0.1 s
	OriginCopies   float64 // of the job's dataset
	OriginRequests string
	WarmedMB       int64   `json:",omitempty"` // of the other dataset
	RestoreSeconds float64 `json:",omitempty"` // before this epoch
	// What `shardwell status DIR` says on the first node after the epoch. Its minute includes earlier epochs.
	Verdict, SaveVerdict string `json:",omitempty"`
	// The duration of the slowest save, and all waiting from its start to the end of the epoch.
	SaveSeconds, SaveLostSeconds float64 `json:",omitempty"`
	usage
}

// A trainingResult holds the epochs of one run.
type trainingResult []epochResult

// A trainingRun is one round of a case, on a new cluster.
type trainingRun struct {
	trainingCase
	row    string
	round  int
	server *loaderServer
	trace  bool
	flags  []string // further ones for the nodes

	store   *fileStore
	cluster *cluster.Cluster
	members []trainingNode
}

// A trainingNode is a host with the directories or URIs that its ranks use.
type trainingNode struct {
	*cluster.Node
	data, saves string
}

// addVerdicts asks the node's mounts what the job waited for, if they are Shardwell's.
func (n trainingNode) addVerdicts(epoch *epochResult) error {
	for dir, verdict := range map[string]*string{n.data: &epoch.Verdict, n.saves: &epoch.SaveVerdict} {
		if dir == "" || !n.Running() {
			continue
		}
		out, err := n.Command("status", dir, "--json")
		if err != nil {
			return err
		}
		var status struct {
			Recent struct{ Bottleneck, Reason, Advice string }
		}
		if err := json.Unmarshal([]byte(out.Stdout), &status); err != nil {
			return err
		}
		v := status.Recent
		*verdict = fmt.Sprintf("%s: %s; change: %s", v.Bottleneck, v.Reason, v.Advice)
	}
	return nil
}

// measure runs the job. See [cluster.Options] for build.
func (r *trainingRun) measure(build string) (result trainingResult, err error) {
	err = r.withNodes(build, func() error {
		result, err = r.runEpochs()
		return err
	})
	return result, err
}

// withNodes calls f once all nodes are ready to read.
func (r *trainingRun) withNodes(build string, f func() error) error {
	return withFileStore(func(s *fileStore) error {
		r.store = s
		err := errors.Join(
			s.addShards(trainingPrefix, r.shards(), r.shardMB),
			s.addCheckpoint(trainingPrefix+"/"+modelName, modelBytes),
		)
		if err == nil && r.warm {
			err = s.addShards(warmPrefix, r.shards(), r.shardMB)
		}
		if err != nil {
			return err
		}
		opts := buildCluster(build, 0, s)
		opts.CacheSize = fmt.Sprint(r.cacheBytes())
		opts.Flags = append(opts.Flags, "--memory", "1Gi")
		opts.Flags = append(opts.Flags, r.flags...)
		return with(opts, func(c *cluster.Cluster) error {
			r.cluster = c
			if err := r.start(); err != nil {
				return err
			}
			return f()
		})
	})
}

// cacheBytes returns the size of one node's cache.
func (r *trainingRun) cacheBytes() int64 { return int64(r.cacheShare * float64(r.datasetBytes())) }

func (r *trainingRun) start() error {
	// Nodes that measure the origin's latency must never see it without its profile.
	profile := r.profile
	profile.Seed = seed + uint64(r.round)
	r.cluster.Origin.SetProfile(profile)
	for range r.nodes {
		if err := r.addNode(); err != nil {
			return err
		}
	}
	err := r.cluster.WaitMembers(r.nodes)
	if err == nil && r.warm {
		_, err = r.members[0].Run("warm", "s3://"+bucket+"/"+warmPrefix+"/", "--node-settings", "--wait=false")
	}
	return err
}

func (r *trainingRun) addNode() error {
	n, err := r.cluster.NewNode()
	if err == nil && (r.system == systemShardwell || r.system == systemLoader) {
		err = n.Start()
	}
	if err != nil {
		return err
	}
	member := trainingNode{Node: n}
	member.data, err = r.attach(n, trainingPrefix)
	if err == nil && r.saveBytes > 0 {
		member.saves, err = r.attach(n, savePrefix)
	}
	r.members = append(r.members, member)
	return err
}

// attach makes a prefix available on a node, and returns its directory or URI.
func (r *trainingRun) attach(n *cluster.Node, prefix string) (string, error) {
	writable := prefix == savePrefix
	path := bucket + "/" + prefix
	switch r.system {
	case systemLocal:
		if writable {
			return n.CacheDir, nil
		}
		return r.store.shardDir(r.shardMB), nil
	case systemDirect, systemParallel:
		return "s3://" + path, nil
	case systemRclone:
		dir, _, err := clientRun{Cluster: r.cluster, host: n.Host}.mountWith("bin/rclone", func(dir string) []string {
			return []string{
				"mount", ":s3:" + path, dir, fmt.Sprint("--read-only=", !writable), "--s3-no-check-bucket",
				"--s3-provider", "Other", "--s3-env-auth", "--s3-endpoint", r.cluster.Origin.Endpoint(),
				"--cache-dir", n.CacheDir, "--vfs-cache-mode", "full",
				"--vfs-cache-max-size", fmt.Sprint(r.cacheBytes(), "B"),
				"--vfs-cache-poll-interval", "1s", "--vfs-read-ahead", "64M", "--vfs-fast-fingerprint",
				"--no-modtime", "--no-checksum", "--dir-cache-time", "1h",
			}
		})
		return dir, err
	}
	return n.Mount("s3://"+path, "--node-settings", fmt.Sprint("--writable=", writable))
}

func (r *trainingRun) runEpochs() (result trainingResult, err error) {
	for number := 1; number <= r.epochs; number++ {
		var restore time.Duration
		if number == 3 {
			restore, err = r.replaceNode()
			if err != nil {
				return nil, fmt.Errorf("replace a node: %w", err)
			}
		}
		epoch, err := r.epoch(number)
		if err != nil {
			return nil, fmt.Errorf("epoch %d: %w", number, err)
		}
		if err := r.members[0].addVerdicts(&epoch); err != nil {
			return nil, fmt.Errorf("status after epoch %d: %w", number, err)
		}
		epoch.RestoreSeconds = restore.Round(time.Millisecond).Seconds()
		say("%s, %s, round %d, epoch %d: %+v", r.row, r.system, r.round+1, number, epoch)
		result = append(result, epoch)
	}
	return result, nil
}

// replaceNode replaces the last node with an empty one, and returns the time that all then take to restore
// the model. Like a restarted job, it does not wait for the cluster to notice.
func (r *trainingRun) replaceNode() (time.Duration, error) {
	lost := r.members[r.nodes-1]
	r.members = r.members[:r.nodes-1]
	if lost.Running() {
		if err := lost.Kill(); err != nil {
			return 0, err
		}
	}
	if err := r.addNode(); err != nil {
		return 0, err
	}
	return r.restore()
}

// restore returns the time in which all nodes read the model.
func (r *trainingRun) restore() (time.Duration, error) {
	options := epochOptions{Workers: 1, FileBytes: modelBytes, Ranges: restoreRanges}
	for _, n := range r.members {
		dir, name := n.data, modelName
		if r.system == systemLocal {
			dir, name = filepath.Split(r.store.files[trainingPrefix+"/"+modelName].path)
		}
		options.Ranks = append(options.Ranks, rankOptions{NetNS: n.Host.NS, Data: dir, Files: []string{name}})
	}
	result, err := r.call("restore", options)
	return time.Duration(result.Seconds * float64(time.Second)), err
}

// call runs a phase of the trial's job.
func (r *trainingRun) call(phase string, options epochOptions) (epochResult, error) {
	if r.system != systemParallel {
		options.Ranges = 1
	}
	job := loaderJob{Action: phase, Reader: trainingWorkload, Endpoint: r.cluster.Origin.Endpoint(), Options: options}
	var reply struct{ Report epochResult }
	err := r.server.call(job, loaderTimeout, &reply)
	return reply.Report, err
}

// deal shuffles the shards and distributes them over the ranks. All systems get the same order.
func (r *trainingRun) deal(epoch int) []rankOptions {
	ranks := make([]rankOptions, r.nodes*r.ranksPerNode)
	order := rand.New(rand.NewPCG(seed, uint64(epoch))).Perm(r.shards())
	for i := range ranks {
		n := r.members[i/r.ranksPerNode]
		ranks[i] = rankOptions{
			NetNS: n.Host.NS, Data: n.data, Saves: n.saves, Checkpoint: fmt.Sprintf("epoch-%d-rank-%d.pt", epoch, i),
		}
		for _, shard := range order[i*r.shardsPerRank:][:r.shardsPerRank] {
			ranks[i].Files = append(ranks[i].Files, shardName(shard))
		}
	}
	return ranks
}

func (r *trainingRun) epoch(number int) (epochResult, error) {
	options := epochOptions{
		Ranks: r.deal(number), Workers: r.workers, Steps: r.shardsPerRank * r.shardMB * samplesPerMB / r.batch,
		FileBytes: len(r.store.files[trainingPrefix+"/"+shardName(0)].data),
		SaveBytes: r.saveBytes, AsyncSave: r.asyncSave, Loader: r.system == systemLoader, Ranges: epochRanges,
	}
	r.cluster.Origin.Reset()
	start := time.Now()
	var result epochResult
	used, err := measureUsage(r.cluster, func() (err error) {
		result, err = r.call("epoch", options)
		return err
	})
	requests := r.cluster.Origin.Requests()
	warmed := requests.Where(func(q origin.Request) bool { return strings.HasPrefix(q.Key, warmPrefix) }).Bytes()
	result.usage = used
	result.OriginCopies = float64(100*(requests.Bytes()-warmed)/int64(r.datasetBytes())) / 100
	result.OriginRequests = requests.String()
	result.WarmedMB = warmed / 1e6
	if r.trace {
		traceRequests(start, requests)
	}
	return result, err
}
