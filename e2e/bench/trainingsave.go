package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	// saveLinkMbit is each node's rate to the bucket and its peers together. It leaves two cores partly idle.
	saveLinkMbit = 200
	// maxSaveCPU is the share of the machine above which a result says more about the CPUs than about the method.
	maxSaveCPU = 0.8
)

// saveCase is a job that reads at a tenth of its links' rate. Sending its checkpoint once takes 2 s.
var saveCase = trainingCase{
	nodes: 4, ranksPerNode: 1, workers: 2, batch: 2, shardMB: 4, shardsPerRank: 6,
	profile:    origin.Profile{Rate: 80e6, FirstByte: 50 * time.Millisecond},
	cacheShare: 8, // for the checkpoint and its copies
}

var saveMethods = []string{systemDirect, "bucket", "async", "peer"}

// A saveResult describes an epoch with a save.
type saveResult struct {
	epochResult
	MachineCPU float64
}

// trainingSave compares the time that a save takes in mid-epoch, and all that the job waits from then on. The latter
// includes waits for the first epoch's data, so the ratio uses the former. The methods are a single PUT, write and
// fsync with each durability, and PyTorch's async_save with bucket durability.
func (b *bench) trainingSave() error {
	methods := strings.Split(b.training.saveMethods, ",")
	for _, method := range methods {
		if !slices.Contains(saveMethods, method) {
			return fmt.Errorf("-save-methods: no method %q; -help lists them", method)
		}
	}
	return withLoaderServer([]string{trainingWorkload}, func(s *loaderServer) error {
		results := make(map[string][]saveResult)
		for round := range b.rounds {
			for _, method := range alternate(methods, round) {
				result, err := measureSave(&trainingRun{trainingCase: saveCase, round: round, server: s}, method)
				if err != nil {
					return fmt.Errorf("%s: %w", method, err)
				}
				say("%s, round %d: %+v", method, round+1, result)
				results[method] = append(results[method], result)
			}
		}
		var cpu []float64
		durable := make(map[string][]float64)
		for _, method := range methods {
			var lost []float64
			for _, r := range results[method] {
				lost = append(lost, r.SaveLostSeconds)
				durable[method] = append(durable[method], r.SaveSeconds)
				cpu = append(cpu, r.MachineCPU)
			}
			b.emit("save_lost_s", lost, results[method],
				"%s; all waiting from the save on, also for uncached data", method)
			b.emit("save_durable_s", durable[method], nil, "%s; until the slowest rank's save is acknowledged", method)
		}
		if durable["bucket"] != nil && durable[systemDirect] != nil {
			b.emit("save_time_over_put", ratios(durable["bucket"], durable[systemDirect]), nil, "bucket durability")
		}
		b.emit("save_machine_cpu", []float64{slices.Max(cpu)}, cpu, "busiest epoch; valid below %g", maxSaveCPU)
		return nil
	})
}

func measureSave(r *trainingRun, method string) (result saveResult, _ error) {
	r.system = systemShardwell
	if method == systemDirect {
		r.system = systemDirect
	}
	err := r.withNodes("", func() (err error) {
		for i, n := range r.members {
			if err := n.Host.Shape(cage.Link{RateMbit: saveLinkMbit}); err != nil {
				return err
			}
			if method == "peer" {
				r.members[i].saves, err = n.Mount(checkpointURI, "--node-settings", "--writable", "--durability=peer")
			} else {
				r.members[i].saves, err = r.attach(n.Node, savePrefix)
			}
			if err != nil {
				return err
			}
		}
		r.saveBytes = modelBytes / r.nodes
		r.asyncSave = method == "async"
		result.MachineCPU, err = machineShare(func() (err error) {
			result.epochResult, err = r.epoch(1)
			return err
		})
		if err == nil && method == "peer" {
			err = awaitUpload(r.cluster, r.members[0].saves)
		}
		return err
	})
	return result, err
}
