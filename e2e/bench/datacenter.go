package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
	"github.com/shardwell/shardwell/e2e/slowed"
)

// datacenterOptions configures the groups that run at 25 and 100 Gbit/s on a slowed clock.
type datacenterOptions struct {
	shape   siteShape // its fields replace those of each row, unless they are zero
	flags   []string
	setup   time.Duration
	maxBusy float64
	built   string

	directShare float64 // the baseline of the sharded restores, once it has been measured
}

func (o *datacenterOptions) register() {
	flag.IntVar(&o.shape.nodes, "dc-nodes", 0, "nodes in the datacenter groups; 0 for the default of each")
	flag.IntVar(&o.shape.drives, "dc-drives", 0, "drives in the RAID 0 array of each node, likewise")
	flag.Float64Var(&o.shape.gbit, "dc-gbit", 0, "rate of each link in Gbit/s, likewise")
	flag.Float64Var(&o.shape.gib, "dc-gib", 0, "GiB that each node reads, saves or receives, likewise")
	flag.IntVar(&o.shape.slow, "dc-slow", 0, "factor by which the clock is slowed, likewise")
	flag.StringVar(&o.shape.memory, "dc-memory", "", "--memory of each node, likewise")
	flag.Func("dc-flags", "further `flags` for the nodes", func(text string) error {
		o.flags = strings.Fields(text)
		return nil
	})
	flag.DurationVar(&o.setup, "dc-setup", 10*time.Second, "time for the setup, besides that for each node")
	flag.Float64Var(&o.maxBusy, "dc-max-busy", 0.9, "discard a round if more of the machine's CPU time was ever in use")
	flag.StringVar(&o.built, "dc-binary", "", "`path` of a daemon with a slowed clock, in place of a new build")
}

// binary returns the path of a daemon with a slowed clock, which it builds on the first call.
func (o *datacenterOptions) binary() (string, error) {
	tools, err := cluster.Prepare()
	if err != nil || o.built != "" {
		return o.built, err
	}
	path := filepath.Join(tools.Root, "bin", "shardwell-slowed")
	if err := slowed.Build(tools.Root, path); err != nil {
		return "", err
	}
	o.built = path
	return path, nil
}

// chartShape returns nodes with the chart's defaults, one drive and 25 Gbit/s.
func chartShape(nodes int, gib float64, slow int) siteShape {
	return siteShape{nodes: nodes, drives: 1, gbit: 25, memory: "4Gi", gib: gib, slow: slow}
}

// largeShape returns nodes with 16 GiB, four drives and 100 Gbit/s.
func largeShape(nodes int, gib float64, slow int) siteShape {
	return siteShape{nodes: nodes, drives: 4, gbit: 100, memory: "16Gi", gib: gib, slow: slow}
}

// apply returns the shape of a row after the flags.
func (o *datacenterOptions) apply(row siteShape) siteShape {
	row.nodes = cmp.Or(o.shape.nodes, row.nodes)
	row.drives = cmp.Or(o.shape.drives, row.drives)
	row.gbit = cmp.Or(o.shape.gbit, row.gbit)
	row.gib = cmp.Or(o.shape.gib, row.gib)
	row.slow = cmp.Or(o.shape.slow, row.slow)
	row.memory = cmp.Or(o.shape.memory, row.memory)
	return row
}

// emitValidRounds prints a measure from the rounds that had enough CPU time. It fails if there is none.
func (b *bench) emitValidRounds(measure, detail string, round func() (float64, map[string]any, error)) error {
	var samples []float64
	var evidence []map[string]any
	for range b.rounds {
		value, e, err := round()
		if errors.Is(err, errShortOfCPU) {
			say("%s: discarded a round with %.3f: %v", measure, value, err)
			continue
		}
		if err != nil {
			return err
		}
		samples = append(samples, value)
		evidence = append(evidence, e)
	}
	if len(samples) == 0 {
		return fmt.Errorf("%s: %w in every round", measure, errShortOfCPU)
	}
	b.emit(measure, samples, evidence, "%s", detail)
	return nil
}

// datacenterRow returns a group that runs one site for each round. Its detail starts with name.
func datacenterRow(measure, name string, row siteShape, run func(*site) (float64, error)) func(*bench) error {
	return func(b *bench) error {
		shape := b.datacenter.apply(row)
		return b.emitValidRounds(measure, fmt.Sprintf("%s: %v", name, shape), func() (float64, map[string]any, error) {
			return b.datacenter.withSite(shape, run)
		})
	}
}

var (
	datacenterRestore25  = datacenterRow("dc_restore_efficiency", "chart", chartShape(4, 12, 110), (*site).restore)
	datacenterRestore100 = datacenterRow("dc_restore_efficiency", "large", largeShape(4, 28, 250), (*site).restore)
	datacenterWarm       = datacenterRow("dc_warm_efficiency", "large", largeShape(3, 38, 150), (*site).warmUp)
	datacenterSave       = datacenterRow("dc_save_efficiency", "chart", chartShape(8, 3, 150), (*site).save)

	datacenterEpochCached = datacenterRow("dc_first_epoch_utilization", "cached", largeShape(1, 24, 80),
		func(s *site) (float64, error) { return s.firstEpoch() })
	datacenterEpochUncached = datacenterRow("dc_first_epoch_utilization", "uncached",
		siteShape{nodes: 1, drives: 1, gbit: 100, memory: "4Gi", gib: 24, slow: 80},
		func(s *site) (float64, error) { return s.firstEpoch("--cache-policy", "none") })

	datacenterRebalanceIdle = datacenterRow("dc_rebalance_link_share", "chart", preloaded(6), (*site).rebalanceIdle)
	datacenterRebalanceJob  = datacenterRow("dc_rebalance_job_utilization", "chart", preloaded(12),
		(*site).rebalanceJob)
)

func preloaded(gib float64) siteShape {
	shape := chartShape(3, gib, 40)
	shape.preload = true
	return shape
}

// restore has the ranks of every node read one slice each of a cold file, and returns the efficiency.
func (s *site) restore() (float64, error) {
	const key = "model/model-00001-of-00001.safetensors"
	slice := s.bytes() / siteRanks
	mounts, err := mountOnAll(s.Cluster)
	if err := errors.Join(err, s.store.put(key, slice*siteRanks)); err != nil {
		return 0, err
	}
	took, err := s.measure(func() error {
		_, err := atOnce(s.nodes*siteRanks, func(i int) error {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			off := int64(i%siteRanks) * slice
			return readRange(mounts[i/siteRanks]+"/"+key, off, slice, make([]byte, siteCallBytes), s.pacer())
		})
		return err
	})
	s.recordCopies(s.bytes())
	return float64(s.bytes()) / s.linkRate() / took.Seconds(), err
}

// warmCommand loads a directory.
func (s *site) warmCommand(dir string) error {
	_, err := s.Nodes[0].RunWithin(s.clock.Real(10*time.Minute), "warm", "s3://"+bucket+"/"+dir+"/")
	return err
}

// warmUp returns the rate of a warm-up as a share of what the links, or the drives if they are slower, allow.
func (s *site) warmUp() (float64, error) {
	shards, err := s.putShards("data", s.nodes*int(s.bytes()/siteShardBytes))
	if err != nil {
		return 0, err
	}
	took, err := s.measure(func() error { return s.warmCommand("data") })
	total := int64(len(shards)) * siteShardBytes
	s.recordCopies(total)
	var most int64
	for _, n := range s.Nodes {
		own := s.Origin.Requests().Where(func(r origin.Request) bool { return r.Client == n.Host.IP })
		most = max(most, own.Bytes())
	}
	mean := float64(total) / float64(s.nodes)
	s.evidence["busiestNodeOverMean"] = float64(most) / mean
	return mean / min(s.linkRate(), s.drive().WriteRate) / took.Seconds(), err
}

// save has each rank save a file, and returns the efficiency.
func (s *site) save() (float64, error) {
	var mounts []string
	for _, n := range s.Nodes {
		mount, err := n.Mount("s3://"+bucket+"/checkpoint/", "--writable")
		if err != nil {
			return 0, err
		}
		mounts = append(mounts, mount)
	}
	calls := s.bytes() / siteRanks / siteCallBytes
	took, err := s.measure(func() error {
		_, err := atOnce(s.nodes*siteRanks, func(i int) error {
			return s.saveFile(fmt.Sprintf("%s/rank-%d.pt", mounts[i/siteRanks], i), calls)
		})
		return err
	})
	return float64(calls*siteRanks*siteCallBytes) / s.linkRate() / took.Seconds(), err
}

func (s *site) saveFile(path string, calls int64) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	buf := make([]byte, siteCallBytes)
	pace := s.pacer()
	for range calls {
		if _, err := f.Write(buf); err != nil {
			return errors.Join(err, f.Close())
		}
		pace(len(buf))
	}
	return f.Close()
}

// epoch returns the utilization of a job on all nodes in its first epoch. beside is called when the job starts.
func (s *site) epoch(job siteJob, beside func(), mountFlags ...string) (utilization float64, err error) {
	var mounts []string
	for _, n := range s.Nodes {
		mount, err := n.Mount("s3://"+bucket, mountFlags...)
		if err != nil {
			return 0, err
		}
		mounts = append(mounts, mount)
	}
	if err := job.prepare(s, mounts, s.bytes()); err != nil {
		return 0, err
	}
	_, err = s.measure(func() (err error) {
		beside()
		utilization, err = job.run(s)
		return err
	})
	s.evidence["computeSeconds"] = float64(job.steps) * siteStep.Seconds()
	s.recordCopies(int64(len(job.shards)) * siteShardBytes)
	return utilization, err
}

// firstEpoch returns the utilization of 32 readers on each node, which want 9 GB/s of every 100 Gbit/s.
func (s *site) firstEpoch(mountFlags ...string) (float64, error) {
	return s.epoch(siteJob{readers: 32, rate: 9e9 * s.gbit / 100}, func() {}, mountFlags...)
}

// modestJob returns a job that wants a fifth of each link.
func (s *site) modestJob() siteJob { return siteJob{readers: siteRanks, rate: s.linkRate() / 5} }

// epochBesideWarm returns the utilization of modestJob while other data is warmed.
func (s *site) epochBesideWarm() (float64, error) {
	const outlast = 8 // times the job's data, of which the links cannot carry more than five
	if _, err := s.putShards("other", outlast*s.nodes*int(s.bytes()/siteShardBytes)); err != nil {
		return 0, err
	}
	ended := make(chan error, 1)
	utilization, err := s.epoch(s.modestJob(), func() {
		go func() { ended <- s.warmCommand("other") }() // until the cluster stops
	})
	warmed := s.Origin.Requests().Where(func(r origin.Request) bool { return strings.HasPrefix(r.Key, "other/") })
	s.evidence["warmedBytes"] = warmed.Bytes()
	delete(s.evidence, "originCopies") // it includes the warm-up
	select {
	case warmErr := <-ended:
		return 0, errors.Join(errors.New("the warm-up ended before the job"), warmErr, err)
	default:
		return utilization, err
	}
}

// datacenterBesideWarm compares a first epoch beside a warm-up with one that runs alone.
func (b *bench) datacenterBesideWarm() error {
	shape := b.datacenter.apply(chartShape(4, 3, 70))
	return b.emitValidRounds("dc_job_beside_warm_over_alone", fmt.Sprint("chart: ", shape),
		func() (float64, map[string]any, error) {
			alone, _, err := b.datacenter.withSite(shape, func(s *site) (float64, error) {
				return s.epoch(s.modestJob(), func() {})
			})
			if err != nil {
				return 0, nil, err
			}
			beside, evidence, err := b.datacenter.withSite(shape, (*site).epochBesideWarm)
			if err == nil {
				evidence["alone"] = alone
			}
			return beside / alone, evidence, err
		})
}
