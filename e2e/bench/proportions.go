package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/e2e/origin"
)

// A proportionRow is a job whose dataset, cache and duration have the proportions of a real one.
type proportionRow struct {
	name    string
	job     proportionJob
	measure func(*bench, proportionJob) error
}

func proportionRows() []proportionRow {
	shards := func(loader string, nodes, batch, count, mb int) proportionJob {
		return proportionJob{
			workload: proportionsWorkload, loader: loader, nodes: nodes, workers: 2, batch: batch, seconds: 60,
			shards: count, shardMB: mb, cacheMiB: 512,
		}
	}
	generated := func(workload, loader string, nodes, workers, batch, timesCache int) proportionJob {
		return proportionJob{
			workload: workload, loader: loader, nodes: nodes, workers: workers, batch: batch, seconds: 20,
			datasetMiB: timesCache * nodes * 512, cacheMiB: 512,
		}
	}
	return []proportionRow{
		{"shuffled", generated(proportionsWorkload, "lance", 2, 2, 9, 6), (*bench).shuffledRecords},
		{"openall", shards("open_all", 1, 20, 400, 32), (*bench).openAll},
		{"scan4", shards("", 2, 0, 100, 4), (*bench).headerScan},
		{"scan32", shards("", 2, 0, 100, 32), (*bench).headerScan},
		{"fixed", shards("", 4, 0, 32, 20), (*bench).fixedSplit},
		{"mixed", shards("mixed", 2, 20, 640, 32), overLocal("mixed_streams_over_local")},
		{"slices", shards("slices", 2, 20, 640, 32), overLocal("mixed_streams_over_local")},
		{"warm", shards("webdataset", 4, 20, 16_000, 20), (*bench).besideWarmUp},
		{"unet3d", generated(mlperfWorkload, "unet3d", 1, 4, 1, 20), overLocal("mlperf_over_local")},
		{"retinanet", generated(mlperfWorkload, "retinanet", 1, 8, 16, 20), overLocal("mlperf_over_local")},
	}
}

func proportionNames() (names []string) {
	for _, row := range proportionRows() {
		names = append(names, row.name)
	}
	return names
}

// trainingProportions measures the rows that -proportions selects.
func (b *bench) trainingProportions() error {
	var rows []proportionRow
	var workloads []string
	for name := range strings.SplitSeq(b.training.proportions, ",") {
		i := slices.Index(proportionNames(), name)
		if i < 0 {
			return fmt.Errorf("-proportions: no row %q; -help lists them", name)
		}
		row := proportionRows()[i]
		rows = append(rows, row)
		workloads = append(workloads, row.job.workload)
	}
	return withLoaderServer(workloads, func(s *loaderServer) (errs error) {
		for _, row := range rows {
			row.job.server = s
			if err := row.measure(b, row.job); err != nil {
				errs = errors.Join(errs, fmt.Errorf("row %s: %w", row.name, err))
			}
		}
		return errs
	})
}

// repeat calls run on a new cluster in each round, and returns the results.
func (b *bench) repeat(
	j proportionJob, system string, run func(*proportionRun) (stepResult, error),
) (results []stepResult, _ error) {
	for round := range b.rounds {
		result, err := j.run(system, round, run)
		if err != nil {
			return nil, err
		}
		results = append(results, result)
	}
	return results, nil
}

// emitRounds prints one figure of each round, with the rounds as evidence.
func (b *bench) emitRounds(
	measure string, rounds []stepResult, figure func(stepResult) float64, detail string, args ...any,
) {
	var samples []float64
	for _, r := range rounds {
		samples = append(samples, figure(r))
	}
	b.emit(measure, samples, rounds, detail, args...)
}

// emitOver prints the utilization of each round, divided by that of a baseline.
func (b *bench) emitOver(measure, loader string, rounds []stepResult, base stepResult) {
	b.emitRounds(measure, rounds, func(r stepResult) float64 { return r.Utilization / base.Utilization },
		"%s, after the first batch; the baseline has %.3f", loader, base.Utilization)
}

func overLocal(measure string) func(*bench, proportionJob) error {
	return func(b *bench, j proportionJob) error {
		local, err := j.run(systemLocal, 0, (*proportionRun).steps)
		if err != nil {
			return err
		}
		rounds, err := b.repeat(j, systemShardwell, (*proportionRun).steps)
		if err != nil {
			return err
		}
		b.emitOver(measure, j.loader, rounds, local)
		return nil
	}
}

// shuffledRecords compares Lance on a mount with its own S3 reader.
func (b *bench) shuffledRecords(j proportionJob) error {
	native, err := j.run(systemDirect, 0, (*proportionRun).steps)
	if err != nil {
		return err
	}
	rounds, err := b.repeat(j, systemShardwell, (*proportionRun).steps)
	if err != nil {
		return err
	}
	overNeeded := func(r stepResult) float64 { return float64(r.OriginBytes) / float64(r.NeededBytes) }
	b.emitRounds("shuffled_fetched_over_needed", rounds, overNeeded, "Lance's own reader has %.2f", overNeeded(native))
	b.emitOver("shuffled_over_native", j.loader, rounds, native)
	return nil
}

// openAll runs a job twice on one mount. It opens all its shards before it reads.
func (b *bench) openAll(j proportionJob) error {
	j.workers = 1
	j.seconds = 4
	var first, second []float64
	rounds, err := b.repeat(j, systemShardwell, func(r *proportionRun) (stepResult, error) {
		result, err := r.steps()
		if err != nil {
			return result, err
		}
		first = append(first, result.FirstBatchSeconds)
		r.seed += b.rounds
		result, err = r.steps()
		second = append(second, result.FirstBatchSeconds)
		return result, err
	})
	if err != nil {
		return err
	}
	b.emit("open_all_second_over_first", ratios(second, first), rounds, "the first job took %.2f s", median(first))
	return nil
}

// headerScan reads the start of each file of a dataset that fits the cache.
func (b *bench) headerScan(j proportionJob) error {
	j.cacheMiB = 4096
	rounds, err := b.repeat(j, systemShardwell, func(r *proportionRun) (stepResult, error) { return r.call("scan") })
	if err != nil {
		return err
	}
	perFile := func(r stepResult) float64 { return float64(r.OriginBytes) / (1 << 20) / float64(j.shards) }
	b.emitRounds("header_scan_mib_per_file", rounds, perFile, "%d files of %d MB", j.shards, j.shardMB)
	return nil
}

// fixedSplit has each node read the same shards three times. A new mount for each epoch stands for the hours
// between two reads of a shard.
func (b *bench) fixedSplit(j proportionJob) error {
	var keys []string
	for i := range j.shards {
		keys = append(keys, trainingPrefix+"/"+shardName(i))
	}
	rounds, err := b.repeat(j, systemShardwell, func(r *proportionRun) (last stepResult, err error) {
		for range 3 {
			last, err = r.observe(func(*stepResult) error {
				_, err := readPhase(r.cluster, r.store, r.roots, j.workers, keys)
				return err
			})
			if err := errors.Join(err, r.mount()); err != nil {
				return last, err
			}
		}
		return last, nil
	})
	if err != nil {
		return err
	}
	share := func(r stepResult) float64 { return float64(r.PeerBytes) / float64(j.shards*j.shardMB*1e6) }
	b.emitRounds("fixed_split_peer_share", rounds, share, "third epoch on %d nodes", j.nodes)
	return nil
}

// besideWarmUp runs a job that needs four fifths of the origin's rate, alone and beside a warm-up of other data.
func (b *bench) besideWarmUp(j proportionJob) error {
	j.cacheMiB = 4096
	j.originMBps = 100
	j.warmShards = 300
	alone, err := j.run(systemShardwell, 0, (*proportionRun).steps)
	if err != nil {
		return err
	}
	rounds, err := b.repeat(j, systemShardwell, func(r *proportionRun) (stepResult, error) {
		_, err := r.cluster.Nodes[0].Run("warm", "s3://"+bucket+"/"+warmPrefix+"/", "--node-settings", "--wait=false")
		if err != nil {
			return stepResult{}, err
		}
		result, err := r.steps()
		isWarmed := func(q origin.Request) bool { return strings.HasPrefix(q.Key, warmPrefix) }
		result.WarmedMB = r.cluster.Origin.Requests().Where(isWarmed).Bytes() / 1e6
		return result, err
	})
	if err != nil {
		return err
	}
	b.emitOver("job_beside_warm_over_alone", j.loader, rounds, alone)
	return nil
}
