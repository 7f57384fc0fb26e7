package rebalance

import (
	"context"
	"log/slog"
	"math/bits"
	"strconv"
	"time"

	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore/backoff"
)

const (
	capacityInterval = 30 * time.Second
	// A measurement must differ by more than 1/capacityTolerance for capacitySettleTime to be
	// advertised, because every change is sent to all members.
	capacityTolerance  = 8
	capacitySettleTime = 10 * time.Minute
	// capacityBits is the precision of the advertised value, so that equal machines advertise equal values.
	capacityBits = 5

	capacityFile         = "capacity"
	maxCapacityFileBytes = 32
)

// A Capacity is the cache size that a node advertises. It follows lasting changes of the measured
// size, ignores temporary ones and survives restarts.
type Capacity struct {
	measure func() int64
	state   dataset.StateStore
	log     *slog.Logger

	bytes         int64
	divergedSince time.Time // zero while measurements are within the tolerance
}

// LoadCapacity returns the saved capacity, or the result of measure if there is none.
func LoadCapacity(state dataset.StateStore, measure func() int64, log *slog.Logger) *Capacity {
	c := &Capacity{measure: measure, state: state, log: log}
	text, _ := state.ReadState(capacityFile, maxCapacityFileBytes) // an unreadable file fails to parse
	if saved, err := strconv.ParseInt(string(text), 10, 64); err == nil && saved > 0 {
		c.bytes = roundCapacity(saved)
	} else {
		c.set(roundCapacity(measure()))
	}
	return c
}

// Bytes returns the value to advertise at startup. It must not be called concurrently with Run.
func (c *Capacity) Bytes() int64 { return c.bytes }

// Run passes lasting changes to advertise until ctx is done.
func (c *Capacity) Run(ctx context.Context, advertise func(context.Context, int64) error) error {
	for backoff.Sleep(ctx, capacityInterval) == nil {
		switch measured := roundCapacity(c.measure()); {
		case max(measured-c.bytes, c.bytes-measured) <= c.bytes/capacityTolerance:
			c.divergedSince = time.Time{}
		case c.divergedSince.IsZero():
			c.divergedSince = time.Now()
		case time.Since(c.divergedSince) >= capacitySettleTime:
			c.log.Info("cache capacity changed", "bytes", measured, "previous_bytes", c.bytes)
			c.set(measured)
			if err := advertise(ctx, measured); err != nil && ctx.Err() == nil {
				c.log.Warn("capacity announcement delayed", "error", err)
			}
		}
	}
	return nil
}

func (c *Capacity) set(bytes int64) {
	c.bytes, c.divergedSince = bytes, time.Time{}
	if err := c.state.WriteState(capacityFile, strconv.AppendInt(nil, bytes, 10)); err != nil {
		c.log.Debug("cannot save capacity", "error", err)
	}
}

// roundCapacity rounds down to capacityBits significant bits. The result is at least 1.
func roundCapacity(bytes int64) int64 {
	bytes = max(1, bytes)
	shift := max(0, bits.Len64(uint64(bytes))-capacityBits)
	return bytes >> shift << shift
}
