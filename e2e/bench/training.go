package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/origin"
)

// The systems from which a job reads.
const (
	systemLocal     = "local"    // the dataset is on each node already
	systemDirect    = "direct"   // no cache: boto3 streams each file
	systemParallel  = "parallel" // no cache: boto3 reads several ranges at once
	systemRclone    = "rclone"   // an independent mount and disk cache on each node
	systemShardwell = "shardwell"
	systemLoader    = "loader" // Shardwell, with the order and the plans of shardwell.Loader
)

var trainingSystems = []string{systemLocal, systemDirect, systemParallel, systemRclone, systemShardwell, systemLoader}

// A trainingJob describes what the ranks do.
type trainingJob struct {
	nodes, ranksPerNode int
	workers             int // per rank
	batch               int // samples per rank and step
	shardMB             int
	shardsPerRank       int
	saveBytes           int // per rank, in the middle of each epoch
	asyncSave           bool
}

func (j trainingJob) shards() int { return j.nodes * j.ranksPerNode * j.shardsPerRank }

func (j trainingJob) datasetBytes() int { return j.shards() * j.shardMB * 1e6 }

// A trainingCase holds everything that determines a run.
type trainingCase struct {
	trainingJob
	system     string
	profile    origin.Profile
	epochs     int     // the third follows the loss of a node
	cacheShare float64 // one node's cache over the dataset
	warm       bool    // a warm-up of another dataset starts with the job
}

// on returns the case for a system, without the settings that cannot affect it. Rows whose cases are then
// equal share a run.
func (c trainingCase) on(system string) trainingCase {
	switch system {
	case systemLocal:
		c = trainingCase{trainingJob: c.trainingJob, epochs: 1}
	case systemDirect, systemParallel:
		c = trainingCase{trainingJob: c.trainingJob, epochs: 1, profile: c.profile}
	case systemRclone:
		c.warm = false
	}
	c.system = system
	return c
}

// originBound reports whether the ranks, at ten steps a second, consume more than the origin can send.
func (c trainingCase) originBound() bool {
	demand := c.nodes * c.ranksPerNode * c.batch * sampleBytes * 10
	return c.profile.TotalRate > 0 && c.profile.TotalRate < int64(demand)
}

// A trainingRow is a named case.
type trainingRow struct {
	trainingCase
	name      string
	hasTarget bool // counts toward the summary
}

// trainingRows returns variations of a job on four nodes that consumes 80 MB/s.
func trainingRows() []trainingRow {
	row := func(name string, hasTarget bool, originMBps int64, change func(*trainingCase)) trainingRow {
		c := trainingCase{
			nodes: 4, ranksPerNode: 1, workers: 2, batch: 20, shardMB: 20, shardsPerRank: 12,
			profile:    origin.Profile{Rate: 80e6, TotalRate: originMBps * 1e6, FirstByte: 50 * time.Millisecond},
			epochs:     3,
			cacheShare: 0.5,
		}
		if change != nil {
			change(&c)
		}
		return trainingRow{c, name, hasTarget}
	}
	return []trainingRow{
		row("unlimited", true, 0, nil),
		row("cap100", true, 100, nil),
		row("cap40", true, 40, nil),
		row("tail", true, 0, func(c *trainingCase) {
			c.profile.TailShare = 0.05
			c.profile.Tail = c.profile.FirstByte + 1500*time.Millisecond
		}),
		row("slow", true, 0, func(c *trainingCase) { c.profile.Rate = 6e6 }),
		row("large", true, 75, func(c *trainingCase) {
			c.nodes = 3
			c.shardMB = 80
			c.shardsPerRank = 4
		}),
		row("warm", false, 100, func(c *trainingCase) {
			c.warm = true
			c.cacheShare *= 2 // for two datasets
		}),
		row("oversize", false, 100, func(c *trainingCase) { c.cacheShare = 0.5 / float64(c.nodes) }),
		row("save", false, 100, func(c *trainingCase) {
			c.ranksPerNode = 2
			c.batch /= 2
			c.shardsPerRank /= 2
			c.saveBytes = modelBytes / (c.nodes * c.ranksPerNode)
		}),
		row("small", false, 0, func(c *trainingCase) {
			c.profile.FirstByte = 150 * time.Millisecond
			c.workers = 1
			c.shardMB = 4
			c.shardsPerRank = 30
			c.epochs = 1
		}),
	}
}

// slowBucketRow returns the row whose origin delivers half of the demand.
func slowBucketRow() trainingRow {
	rows := trainingRows()
	return rows[slices.IndexFunc(rows, func(r trainingRow) bool { return r.name == "cap40" })]
}

// trainingOptions holds the flags of the training groups.
type trainingOptions struct {
	rows, systems string
	proportions   string
	saveMethods   string
	epochs        int
	shardsPerRank int
	trace         bool
	columnCases   string
	columnMiB     int
}

func (o *trainingOptions) register() {
	var rows []string
	for _, row := range trainingRows() {
		rows = append(rows, row.name)
	}
	flag.StringVar(&o.rows, "rows", strings.Join(rows, ","), "comma-separated rows of the training job")
	flag.StringVar(&o.systems, "systems", strings.Join(trainingSystems, ","), "comma-separated systems of trainingEpochs")
	flag.StringVar(&o.proportions, "proportions", strings.Join(proportionNames(), ","), "comma-separated rows of trainingProportions")
	flag.StringVar(&o.saveMethods, "save-methods", strings.Join(saveMethods, ","), "comma-separated methods of trainingSave")
	flag.IntVar(&o.epochs, "epochs", 3, "stop the training job after this epoch; the third follows the loss of a node")
	flag.IntVar(&o.shardsPerRank, "shards-per-rank", 0, "length of a training epoch; 0 keeps that of each row")
	flag.BoolVar(&o.trace, "training-trace", false, "print the origin requests of each training epoch")
	flag.StringVar(&o.columnCases, "column-cases", defaultColumnCases, "comma-separated `LIBRARY:COLUMNS`")
	flag.IntVar(&o.columnMiB, "column-mib", 1220, "size of the table of 20 columns in MiB")
}

func (o *trainingOptions) selectedRows() (rows []trainingRow, _ error) {
	if o.epochs < 1 || o.epochs > 3 || o.shardsPerRank < 0 || o.shardsPerRank%2 != 0 {
		return nil, errors.New("-epochs must be 1, 2 or 3, and -shards-per-rank even and not negative")
	}
	all := trainingRows()
	for name := range strings.SplitSeq(o.rows, ",") {
		i := slices.IndexFunc(all, func(r trainingRow) bool { return r.name == name })
		if i < 0 {
			return nil, fmt.Errorf("-rows: no row %q; -help lists them", name)
		}
		row := all[i]
		row.epochs = min(row.epochs, o.epochs)
		row.shardsPerRank = cmp.Or(o.shardsPerRank, row.shardsPerRank)
		rows = append(rows, row)
	}
	return rows, nil
}

// trainingResults holds the rounds of each case.
type trainingResults map[trainingCase][]trainingResult

// trainingEpochs measures accelerator utilization as MLPerf Storage defines it: compute time over wall time.
func (b *bench) trainingEpochs() error {
	rows, err := b.training.selectedRows()
	if err != nil {
		return err
	}
	systems := strings.Split(b.training.systems, ",")
	for _, system := range systems {
		if !slices.Contains(trainingSystems, system) {
			return fmt.Errorf("-systems: no system %q; -help lists them", system)
		}
	}
	return withLoaderServer([]string{trainingWorkload}, func(s *loaderServer) error {
		results := make(trainingResults)
		for _, row := range rows {
			for round := range b.rounds {
				for _, system := range alternate(systems, round) {
					c := row.on(system)
					if len(results[c]) > round {
						continue
					}
					run := trainingRun{trainingCase: c, row: row.name, round: round, server: s, trace: b.training.trace}
					result, err := run.measure("")
					if err != nil {
						return fmt.Errorf("row %s, %s: %w", row.name, system, err)
					}
					results[c] = append(results[c], result)
				}
			}
			b.emitTrainingRow(row, systems, results)
		}
		b.emitTrainingSummary(rows, results)
		return nil
	})
}

// trainingStart measures how long each system takes to restore the job's model on all nodes, in the row cap40.
func (b *bench) trainingStart() error {
	return withLoaderServer([]string{trainingWorkload}, b.restoreOnEachSystem)
}

func (b *bench) restoreOnEachSystem(s *loaderServer) error {
	row := slowBucketRow()
	for _, system := range []string{systemLocal, systemDirect, systemParallel, systemRclone, systemShardwell} {
		var seconds []float64
		for round := range b.rounds {
			run := trainingRun{trainingCase: row.on(system), round: round, server: s}
			err := run.withNodes("", func() error {
				took, err := run.restore()
				seconds = append(seconds, took.Seconds())
				return err
			})
			if err != nil {
				return fmt.Errorf("%s: %w", system, err)
			}
		}
		b.emit("restore_s", seconds, nil, "%s; %d MB on each of %d nodes", system, modelBytes/1_000_000, row.nodes)
	}
	return nil
}

// utilization returns the samples of an epoch, counted from 0. The only epoch of a system without a cache
// stands for all.
func (r trainingResults) utilization(c trainingCase, epoch int) (samples []float64) {
	for _, round := range r[c] {
		samples = append(samples, round[min(epoch, c.epochs-1)].Utilization)
	}
	return samples
}

// over returns the ratio of two systems' medians, or 0 unless both were measured.
func (r trainingResults) over(row trainingRow, epoch int, system, baseline string) float64 {
	base := median(r.utilization(row.on(baseline), epoch))
	if base == 0 {
		return 0
	}
	return median(r.utilization(row.on(system), epoch)) / base
}

func (b *bench) emitTrainingRow(row trainingRow, systems []string, results trainingResults) {
	for _, system := range systems {
		c := row.on(system)
		for epoch := range c.epochs {
			var rounds []epochResult
			for _, round := range results[c] {
				rounds = append(rounds, round[epoch])
			}
			var detail strings.Builder
			fmt.Fprintf(&detail, "%s, %s, epoch %d", row.name, system, epoch+1)
			for _, baseline := range []string{systemDirect, systemParallel, systemShardwell} {
				if ratio := results.over(row, epoch, system, baseline); ratio > 0 && system != baseline {
					fmt.Fprintf(&detail, "; %.2f of %s", ratio, baseline)
				}
			}
			b.emit("utilization", results.utilization(c, epoch), rounds, "%s", detail.String())
		}
	}
}

// emitTrainingSummary prints the measures whose systems were run. The evidence lists the epochs that they cover.
func (b *bench) emitTrainingSummary(rows []trainingRow, results trainingResults) {
	for _, m := range []struct {
		name, system, baseline string
		covers                 func(row trainingRow, epoch int) bool
		reduce                 func([]float64) float64
		detail                 string
	}{
		{
			"first_epoch_over_no_cache", systemShardwell, systemDirect,
			func(row trainingRow, epoch int) bool { return row.hasTarget && epoch == 0 },
			slices.Min[[]float64], "worst row; target at least 0.96",
		},
		{
			"utilization_over_local", systemShardwell, systemLocal,
			func(row trainingRow, epoch int) bool { return row.hasTarget && (epoch > 0 || !row.originBound()) },
			slices.Min[[]float64], "worst epoch that the origin does not limit; target at least 0.94",
		},
		{
			"loader_over_plain", systemLoader, systemShardwell,
			func(row trainingRow, _ int) bool { return row.hasTarget },
			mean, "mean of the epochs; target at least 0.99",
		},
		{
			"loader_over_plain_small", systemLoader, systemShardwell,
			func(row trainingRow, _ int) bool { return row.name == "small" },
			mean, "one worker reads small shards from a distant origin",
		},
	} {
		values := make(map[string]float64)
		for _, row := range rows {
			for epoch := range row.epochs {
				if ratio := results.over(row, epoch, m.system, m.baseline); ratio > 0 && m.covers(row, epoch) {
					values[fmt.Sprint(row.name, "/", epoch+1)] = ratio
				}
			}
		}
		if len(values) > 0 {
			b.emit(m.name, []float64{m.reduce(slices.Collect(maps.Values(values)))}, values, "%s", m.detail)
		}
	}
}

func mean(values []float64) float64 {
	sum := 0.0
	for _, v := range values {
		sum += v
	}
	return sum / float64(len(values))
}
