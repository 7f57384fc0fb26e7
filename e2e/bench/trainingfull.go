package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"time"
)

const (
	fullEpochs = 4
	// fullProtection is a --protect-for that a run can wait for. Like the default, it outlasts an epoch.
	fullProtection = 30 * time.Second
	// fullMemory is too little to stand in for a disk that refuses the dataset.
	fullMemory = "256Mi"
)

// trainingFull returns a group that runs the row cap40 on caches that are full of other mounted data. That data
// expires before the job starts, unless protection is zero.
func trainingFull(name string, protection time.Duration) func(*bench) error {
	return func(b *bench) error {
		row := slowBucketRow()
		row.name = name
		row.epochs = fullEpochs
		row.shardsPerRank = cmp.Or(b.training.shardsPerRank, row.shardsPerRank)
		c := row.on(systemShardwell)
		return withLoaderServer([]string{trainingWorkload}, func(s *loaderServer) error {
			results := make(trainingResults)
			for round := range b.rounds {
				run := trainingRun{trainingCase: c, round: round, server: s, trace: b.training.trace}
				result, err := run.measureOnFullCaches(protection)
				if err != nil {
					return err
				}
				results[c] = append(results[c], result)
			}
			b.emitTrainingRow(row, []string{systemShardwell}, results)
			return nil
		})
	}
}

// trainingExpired compares a restore and a first epoch on caches that are full of expired data with the same on empty
// caches. The bucket has a quarter more than the job's demand, so it hides little of the time that eviction takes.
func (b *bench) trainingExpired() error {
	c := slowBucketRow().on(systemShardwell)
	c.profile.TotalRate = 100e6
	return withLoaderServer([]string{trainingWorkload}, func(s *loaderServer) error {
		restores := make(map[string][]float64)
		epochs := make(map[string][]float64)
		for round := range b.rounds {
			for _, caches := range alternate([]string{"empty", "expired"}, round) {
				run := trainingRun{trainingCase: c, round: round, server: s, flags: []string{"--memory", fullMemory}}
				job := func() error {
					restore, errRestore := run.restore()
					epoch, errEpoch := run.epoch(1)
					restores[caches] = append(restores[caches], restore.Seconds())
					epochs[caches] = append(epochs[caches], epoch.Seconds)
					return errors.Join(errRestore, errEpoch)
				}
				var err error
				if caches == "empty" {
					err = run.withNodes("", job)
				} else {
					err = run.withFullCaches(fullProtection, job)
				}
				if err != nil {
					return fmt.Errorf("%s caches: %w", caches, err)
				}
			}
		}
		const target = "target at most 1.1"
		b.emit("expired_restore_over_empty", ratios(restores["expired"], restores["empty"]), restores, target)
		b.emit("expired_epoch_over_empty", ratios(epochs["expired"], epochs["empty"]), epochs, target)
		return nil
	})
}

// withFullCaches calls f once another mounted dataset has filled every cache. That dataset has expired by then, unless
// protection is zero.
func (r *trainingRun) withFullCaches(protection time.Duration, f func() error) error {
	dir, err := os.MkdirTemp("", "bench-other")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	r.flags = []string{"--origin-dir", dir, "--memory", fullMemory}
	if protection > 0 {
		r.flags = append(r.flags, "--protect-for", protection.String())
	}
	return r.withNodes("", func() error {
		if err := r.cluster.Fill(dir, r.cacheBytes(), true); err != nil {
			return err
		}
		time.Sleep(protection + time.Second)
		return f()
	})
}

func (r *trainingRun) measureOnFullCaches(protection time.Duration) (result trainingResult, _ error) {
	err := r.withFullCaches(protection, func() error {
		for number := 1; number <= r.epochs; number++ {
			epoch, err := r.epoch(number)
			if err != nil {
				return fmt.Errorf("epoch %d: %w", number, err)
			}
			result = append(result, epoch)
			if err := r.remount(); err != nil {
				return err
			}
		}
		return nil
	})
	return result, err
}

// remount empties the mounts' page cache, which could otherwise hold this small dataset. The nodes take turns, so
// that the dataset stays mounted.
func (r *trainingRun) remount() error {
	for _, n := range r.members {
		if _, err := n.Run("umount", n.data); err != nil {
			return err
		}
		if _, err := n.Run("mount", "s3://"+bucket+"/"+trainingPrefix, n.data, "--node-settings"); err != nil {
			return err
		}
	}
	return nil
}
