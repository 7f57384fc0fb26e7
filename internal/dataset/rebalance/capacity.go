package rebalance

import (
	"context"
	"log/slog"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

// Every change of capacity is sent to all members. These constants limit how often that happens.
const (
	capacityInterval  = 30 * time.Second
	capacityTolerance = 8 // changes of up to 1/capacityTolerance are not advertised
)

// A Capacity keeps the cache size that a node advertises close to the measured size. Members use the advertised size to
// decide whether a pin fits. It does not affect the ring.
type Capacity struct {
	measure func() int64
	log     *slog.Logger
	bytes   int64
}

// NewCapacity returns a Capacity that calls measure to get the cache size in bytes. It takes the first measurement at
// once.
func NewCapacity(measure func() int64, log *slog.Logger) *Capacity {
	return &Capacity{measure: measure, log: log, bytes: max(1, measure())}
}

// Bytes returns the value to advertise at startup, which is at least 1. It must not be called
// concurrently with Run.
func (c *Capacity) Bytes() int64 { return c.bytes }

// Run measures the cache size periodically until ctx is done. It calls advertise when the size has changed by more than
// an eighth.
func (c *Capacity) Run(ctx context.Context, advertise func(context.Context, int64) error) {
	for backoff.Sleep(ctx, capacityInterval) == nil {
		measured := max(1, c.measure())
		if max(measured-c.bytes, c.bytes-measured) <= c.bytes/capacityTolerance {
			continue
		}
		c.log.Info("cache capacity changed", "bytes", measured, "previous_bytes", c.bytes)
		c.bytes = measured
		if err := advertise(ctx, measured); err != nil && ctx.Err() == nil {
			c.log.Warn("capacity announcement delayed", "error", err)
		}
	}
}
