package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	proportionsWorkload = "workloads.proportions"
	mlperfWorkload      = "workloads.mlperf"
)

// A proportionJob describes a job of one rank per node, its data and its cluster.
type proportionJob struct {
	server           *loaderServer
	workload, loader string

	nodes, workers, batch int
	seconds               float64 // of computing

	datasetMiB      int // if the workload generates the data
	shards, shardMB int // otherwise
	warmShards      int // of another dataset
	cacheMiB        int // per node
	originMBps      int64
}

// stepOptions is the input of the workloads. Roots and NetNS have an entry for each rank.
type stepOptions struct {
	Loader               string
	Roots, NetNS         []string
	Workers, Batch, Seed int
	Seconds              float64
}

// A stepResult describes one run of a job.
type stepResult struct {
	Utilization, FirstBatchSeconds float64
	CPUShare                       float64 // of the machine; above 0.8, times measure the machine
	NeededBytes, OriginBytes       int64
	OriginRequests                 string
	WarmedMB                       int64 `json:",omitempty"`

	// What `shardwell status DIR` says: sums over the mounts since they began, and the first one's advice.
	ReportedOriginBytes, PeerBytes int64
	Verdict                        string
}

// A proportionRun is a cluster for one round of a job.
type proportionRun struct {
	proportionJob
	system  string
	seed    int
	store   *fileStore
	cluster *cluster.Cluster
	local   string   // the dataset's directory
	roots   []string // where each node finds the dataset
}

// run calls f once all nodes are ready to read.
func (j proportionJob) run(
	system string, round int, f func(*proportionRun) (stepResult, error),
) (result stepResult, err error) {
	err = withFileStore(func(s *fileStore) error {
		r := &proportionRun{proportionJob: j, system: system, seed: round, store: s}
		if err := r.addData(); err != nil {
			return err
		}
		opts := buildCluster("", j.nodes, s)
		opts.CacheSize = fmt.Sprint(j.cacheMiB, "Mi")
		opts.Flags = append(opts.Flags, "--memory", "1Gi")
		return with(opts, func(c *cluster.Cluster) error {
			r.cluster = c
			c.Origin.SetProfile(origin.Profile{Rate: 80e6, TotalRate: j.originMBps * 1e6, FirstByte: 50 * time.Millisecond})
			if err := r.mount(); err != nil {
				return err
			}
			result, err = f(r)
			say("%s, %s, round %d: %+v", j.loader, system, round+1, result)
			return err
		})
	})
	return result, err
}

func (r *proportionRun) addData() (err error) {
	if r.datasetMiB == 0 {
		r.local, err = r.store.addLinkedShards(trainingPrefix, r.shards, r.shardMB)
		if err == nil && r.warmShards > 0 {
			_, err = r.store.addLinkedShards(warmPrefix, r.warmShards, r.shardMB)
		}
		return err
	}
	var data loaderData
	job := loaderJob{Action: "generate", Reader: r.workload, MiB: r.datasetMiB, Root: r.server.data}
	if err := r.server.call(job, loaderTimeout, &data); err != nil {
		return err
	}
	r.local = data.Dir
	if r.workload == mlperfWorkload {
		r.local = filepath.Join(data.Dir, r.loader)
	}
	return r.store.addTree(trainingPrefix, r.local)
}

// mount sets r.roots, and replaces any earlier mounts.
func (r *proportionRun) mount() (err error) {
	earlier := r.roots
	r.roots = nil
	for i, n := range r.cluster.Nodes {
		root := "s3://" + bucket + "/" + trainingPrefix
		if earlier != nil {
			if err := n.Umount(earlier[i]); err != nil {
				return err
			}
		}
		switch r.system {
		case systemLocal:
			root = r.local
		case systemShardwell:
			root, err = n.Mount(root, "--node-settings")
		}
		if err != nil {
			return err
		}
		r.roots = append(r.roots, root)
	}
	return nil
}

func (r *proportionRun) steps() (stepResult, error) { return r.call("steps") }

// call runs an action of the workload.
func (r *proportionRun) call(action string) (stepResult, error) {
	options := stepOptions{
		Loader: r.loader, Roots: r.roots, Workers: r.workers, Batch: r.batch, Seed: r.seed, Seconds: r.seconds,
	}
	for _, n := range r.cluster.Nodes {
		options.NetNS = append(options.NetNS, n.Host.NS)
	}
	job := loaderJob{Action: action, Reader: r.workload, Endpoint: r.cluster.Origin.Endpoint(), Options: options}
	return r.observe(func(result *stepResult) error {
		return r.server.call(job, loaderTimeout, &struct{ Report *stepResult }{result})
	})
}

// observe adds to the result of a job what the machine, the origin and the mounts have seen of it.
func (r *proportionRun) observe(job func(*stepResult) error) (result stepResult, err error) {
	r.cluster.Origin.Reset()
	result.CPUShare, err = machineShare(func() error { return job(&result) })
	time.Sleep(time.Second) // a request counts when it ends
	requests := r.cluster.Origin.Requests()
	result.OriginBytes = requests.Bytes()
	result.OriginRequests = requests.String()
	if err != nil || r.system != systemShardwell {
		return result, err
	}
	for i, n := range r.cluster.Nodes {
		var status struct {
			Total struct {
				Reason, Advice string
				OriginBytes    int64
				Bytes          map[string]int64
			}
		}
		out, err := n.Command("status", r.roots[i], "--json")
		if err := errors.Join(err, json.Unmarshal([]byte(out.Stdout), &status)); err != nil {
			return result, err
		}
		result.ReportedOriginBytes += status.Total.OriginBytes
		result.PeerBytes += status.Total.Bytes["peer"]
		result.Verdict = cmp.Or(result.Verdict, status.Total.Reason+"; change: "+status.Total.Advice)
	}
	return result, nil
}
