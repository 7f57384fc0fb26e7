package main

import (
	"time"

	"github.com/shardwell/shardwell/e2e/stress"
)

// securityLimits measures the peak use of nodes with small limits while tenants attack them.
func (b *bench) securityLimits() error {
	var all stress.Result
	for round := range b.rounds {
		result, err := stress.Run(seed+uint64(round), time.Minute)
		if err != nil {
			return err
		}
		all.Samples = append(all.Samples, result.Samples...)
		all.BystanderErrors = append(all.BystanderErrors, result.BystanderErrors...)
		all.BystanderOps += result.BystanderOps
		all.SlowestRead = max(all.SlowestRead, result.SlowestRead)
		say("slowest read: %v during %s", result.SlowestRead, result.SlowestReadDuring)
	}
	peak := all.Peak()
	errs := all.BystanderErrors
	for _, text := range errs {
		say("bystander error: %s", text)
	}
	b.emit("peak_memory_over_limit", []float64{peak.Memory}, nil,
		"anonymous and shared memory / --memory, in any round; target at most 1")
	b.emit("peak_disk_over_limit", []float64{peak.Disk}, map[string]float64{"inodesUsed": peak.Inodes},
		"allocated bytes / size of the cache directory, in any round; target at most 1.05")
	b.emit("bystander_errors", []float64{float64(len(errs))},
		map[string]any{"operations": all.BystanderOps, "first": errs[:min(len(errs), 5)]},
		"failed health checks and operations of a well-behaved tenant, in all rounds; target 0")
	b.emit("bystander_slowest_read_s", []float64{all.SlowestRead.Seconds()}, nil,
		"open and read of a cached or uncached file by that tenant, in any round; target at most 2")
	return nil
}
