package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/base/aiotest"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A trial is one round of a comparison on one build.
type trial struct {
	build string // see [cluster.Options]
	round int
	costs []cost
}

// A cost is a figure of which less is better.
type cost struct {
	name     string
	value    float64
	unit     string
	evidence any
}

// record adds a cost. All trials of a comparison must record the same names in the same order.
func (t *trial) record(name string, value float64, unit string, evidence any) {
	t.costs = append(t.costs, cost{name, value, unit, evidence})
}

// A series holds the rounds of one cost on one build.
type series struct {
	Values   []float64
	Evidence []any `json:",omitempty"`
}

func seriesOf(trials []trial, index int) (s series) {
	for _, t := range trials {
		c := t.costs[index]
		s.Values = append(s.Values, c.value)
		if c.evidence != nil {
			s.Evidence = append(s.Evidence, c.evidence)
		}
	}
	return s
}

// alternate reverses the order in odd rounds, so that a drift in the machine's speed favors no item.
func alternate(items []string, round int) []string {
	items = slices.Clone(items)
	if round%2 == 1 {
		slices.Reverse(items)
	}
	return items
}

// compare runs trials alternately on this build and the base, and prints the ratio of each cost. Without a
// base, it prints the costs.
func (b *bench) compare(run func(*trial) error) error {
	builds := slices.Compact([]string{b.base, ""})
	trials := make(map[string][]trial)
	for round := range b.rounds {
		for _, build := range alternate(builds, round) {
			label := fmt.Sprintf("%s, round %d", cmp.Or(build, "this build"), round+1)
			t := trial{build: build, round: round}
			if err := run(&t); err != nil {
				return fmt.Errorf("%s: %w", label, err)
			}
			for _, c := range t.costs {
				say("%s: %s %.2f %s", label, c.name, c.value, c.unit)
			}
			trials[build] = append(trials[build], t)
		}
	}
	for i, c := range trials[""][0].costs {
		own := seriesOf(trials[""], i)
		if b.base == "" {
			b.emit(c.name, own.Values, own.Evidence, "in %s", c.unit)
			continue
		}
		base := seriesOf(trials[b.base], i)
		samples := ratios(own.Values, base.Values)
		b.emit(c.name+"_over_base", samples, map[string]series{"build": own, "base": base},
			"%.2f / %.2f %s; %s", median(own.Values), median(base.Values), c.unit, verdict(samples))
	}
	return nil
}

// verdict gives the range of the rounds' ratios, and marks a loss that exceeds both that and 10%.
func verdict(samples []float64) string {
	if len(samples) == 1 {
		return "one round, spread unknown"
	}
	spread := slices.Max(samples) - slices.Min(samples)
	text := fmt.Sprintf("spread %.2f", spread)
	if median(samples) > 1+max(0.1, spread) {
		text += "; WORSE"
	}
	return text
}

// buildCluster describes nodes of the given build with default flags.
func buildCluster(build string, nodes int, store http.Handler) cluster.Options {
	opts := loaderCluster(nodes, store)
	opts.Build = build
	opts.CacheSize = "8Gi"
	return opts
}

// compareTraining measures the epochs of the training job.
func (b *bench) compareTraining() error {
	rows, err := b.training.selectedRows()
	if err != nil {
		return err
	}
	return withLoaderServer([]string{trainingWorkload}, func(s *loaderServer) (errs error) {
		for _, row := range rows {
			c := row.on(systemShardwell)
			errs = errors.Join(errs, b.compare(func(t *trial) error {
				run := trainingRun{trainingCase: c, row: row.name, round: t.round, server: s, trace: b.training.trace}
				epochs, err := run.measure(t.build)
				for i, epoch := range epochs {
					t.record(fmt.Sprintf("training_%s_epoch_%d", row.name, i+1), epoch.Seconds, "s", epoch)
				}
				return err
			}))
		}
		return errs
	})
}

// compareRestore measures a restore that the origin's total rate limits, and one that needs many streams.
func (b *bench) compareRestore() error {
	slowStreams := coldRestore{nodes: 1, bytes: 256 << 20, profile: cloudProfile(4)}
	return b.compare(func(t *trial) error {
		capped, errCapped := cappedRestore.measure(t.build)
		slow, errSlow := slowStreams.measure(t.build)
		t.record("restore_capped", capped.Seconds, "s", capped)
		t.record("restore_slow_streams", slow.Seconds, "s", slow)
		return errors.Join(errCapped, errSlow)
	})
}

// compareBroadcast measures a restore on eight nodes that their links limit.
func (b *bench) compareBroadcast() error {
	if b.streamMBps > 0 || b.trace || len(b.flags) > 0 {
		return errors.New("only -broadcast-mib and -broadcast-mbit apply; use the group broadcastFile for the others")
	}
	r := coldRestore{nodes: 8, bytes: b.broadcastMiB << 20, link: b.broadcastLink()}
	return b.compare(func(t *trial) error {
		p, err := r.measure(t.build)
		efficiency := transferSeconds(r.bytes, b.mbit) / p.Seconds
		t.record("broadcast", p.Seconds, "s", map[string]any{"efficiency": efficiency, "read": p})
		return err
	})
}

// transferSeconds returns the time in which TCP can carry bytes over a link.
func transferSeconds(bytes int64, mbit int) float64 {
	const payloadShare = 1448.0 / 1514 // of an Ethernet frame
	return float64(bytes) * 8 / (float64(mbit) * 1e6 * payloadShare)
}

// compareLoaders measures the first epoch of each reader.
func (b *bench) compareLoaders() error {
	readers, errReaders := b.loaders.selected()
	cases, errCases := b.loaders.parseCases()
	if err := errors.Join(errReaders, errCases); err != nil {
		return err
	}
	return withLoaderServer(readers, func(s *loaderServer) (errs error) {
		for _, c := range cases {
			for _, c.Reader = range readers {
				errs = errors.Join(errs, b.compareLoader(s, c))
			}
		}
		return errs
	})
}

func (b *bench) compareLoader(s *loaderServer, config loaderCase) error {
	data, err := s.dataset(config.Reader, config.MiB)
	if err != nil {
		return err
	}
	name := fmt.Sprintf("loader_%s_%d_%d_%d", config.Reader, config.Nodes, config.Milliseconds, config.MiB)
	var want []loaderResult // from the local files, in the first trial
	return b.compare(func(t *trial) error {
		return with(buildCluster(t.build, config.Nodes, data.store), func(c *cluster.Cluster) error {
			c.Origin.SetProfile(b.loaders.profile(config.Milliseconds))
			run := loaderRun{c, s, config, data, b.loaders.trace}
			for rank := len(want); rank < config.Nodes; rank++ {
				local, err := run.read(rank, data.Dir)
				if err != nil {
					return err
				}
				want = append(want, local)
			}
			seconds, requests, err := run.readMounts(want)
			t.record(name, seconds, "s", requests.String())
			return err
		})
	})
}

// compareSecondRead reads the large file twice in a row on one node.
func (b *bench) compareSecondRead() error {
	store := origin.NewMemory()
	data := putTiled(store, "large.bin", b.mib<<20)
	return b.compare(func(t *trial) error {
		opts := buildCluster(t.build, 1, store)
		opts.CacheSize = fmt.Sprint(10 * data.Size)
		return with(opts, func(c *cluster.Cluster) error {
			c.Origin.SetProfile(s3Profile)
			mounts, err := mountOnAll(c)
			if err != nil {
				return err
			}
			for _, name := range []string{"first_read", "second_read"} {
				c.Origin.Reset()
				// Each read is a new program, because a mount adapts to what a program has read before.
				dd := exec.Command("dd", "if="+filepath.Join(mounts[0], "large.bin"), "of=/dev/null", "bs=1M")
				start := time.Now()
				out, err := dd.CombinedOutput()
				if err != nil || !strings.Contains(string(out), fmt.Sprintf("\n%d ", data.Size)) {
					return errors.Join(fmt.Errorf("%s of %d bytes: %s", name, data.Size, out), err)
				}
				t.record(name, time.Since(start).Seconds(), "s", c.Origin.Requests().String())
			}
			return nil
		})
	})
}

// compareDirectReads reads random blocks of an uncached file 30 ms away, with 32 asynchronous reads in flight.
func (b *bench) compareDirectReads() error {
	const inFlight, batches, size = 32, 8, 256 << 10
	store := origin.NewMemory()
	data := putTiled(store, "large.bin", 4<<30)
	return b.compare(func(t *trial) error {
		return with(buildCluster(t.build, 1, store), func(c *cluster.Cluster) error {
			c.Origin.SetProfile(origin.Profile{FirstByte: 30 * time.Millisecond})
			mounts, err := mountOnAll(c)
			if err != nil {
				return err
			}
			var offsets []int64
			for _, block := range rand.New(rand.NewPCG(seed, 0)).Perm(int(data.Size / size))[:inFlight*batches] {
				offsets = append(offsets, int64(block)*size)
			}
			want := make([]byte, size)
			start := time.Now()
			for batch := range slices.Chunk(offsets, inFlight) {
				got, err := aiotest.Read(filepath.Join(mounts[0], "large.bin"), batch, size)
				if err != nil {
					return err
				}
				if _, err := data.ReadAt(want, batch[0]); err != nil || !bytes.HasPrefix(got, want) {
					return errors.Join(fmt.Errorf("wrong bytes at %d", batch[0]), err)
				}
			}
			t.record("direct_reads", time.Since(start).Seconds(), "s", c.Origin.Requests().String())
			return nil
		})
	})
}

// compareSave measures the first save on new nodes, with the links of checkpointSave.
func (b *bench) compareSave() error {
	file := dataset.Random{Seed: seed, Size: b.checkpointMiB << 20}
	data := file.Bytes()
	return b.compare(func(t *trial) error {
		opts := saveCluster(b.checkpointMbit)
		opts.Build = t.build
		return with(opts, func(c *cluster.Cluster) error {
			dirs, err := mountCheckpoints(c.Nodes...)
			if err != nil {
				return err
			}
			c.Origin.SetProfile(origin.Profile{FirstByte: s3Profile.FirstByte})
			path := filepath.Join(dirs[0], "step-1")
			start := time.Now()
			if err := saveFile(path, data, 1); err != nil {
				return err
			}
			seconds := time.Since(start).Seconds()
			share := transferSeconds(file.Size, b.checkpointMbit) / seconds
			t.record("first_save", seconds, "s", fmt.Sprintf("%.2f of the link's rate", share))
			return dataset.CompareFile(path, file)
		})
	})
}
