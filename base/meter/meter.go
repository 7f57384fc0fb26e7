// Package meter measures how fast a resource, such as a disk, works while it is busy. Idle time is excluded, so the
// result shows the resource's speed rather than the demand for it.
package meter

import (
	"sync"
	"time"
)

const (
	// period is the busy time over which [Reading.Slowest] is measured.
	period = 250 * time.Millisecond
	// memory is how long the slowest period is remembered.
	memory = time.Minute
)

// A Reading holds the totals of a [Meter].
type Reading struct {
	Blocks int64
	Busy   time.Duration // time during which at least one operation was running
	// Slowest is the rate during the slowest recent period of 250 ms, in blocks per second of busy time. It estimates
	// the resource's real speed, whereas faster periods may have been served by a cache. If no period has ended in the
	// last minute, Slowest equals [Reading.Average].
	Slowest float64
}

// Average returns the blocks per second of busy time.
func (r Reading) Average() float64 {
	return float64(r.Blocks) / max(r.Busy, time.Microsecond).Seconds()
}

// A Meter times the operations on one resource. It is safe for concurrent use. The zero value is ready, and a nil
// Meter ignores Begin and End.
type Meter struct {
	mu          sync.Mutex
	running     int
	counted     time.Time // total.Busy is correct up to this time
	total       Reading
	slowestAt   time.Time // the end of the period that total.Slowest describes
	periodStart Reading
}

// Begin records the start of an operation.
func (m *Meter) Begin() { m.add(1, 0) }

// End records the end of an operation that has completed the given number of blocks.
func (m *Meter) End(blocks int) { m.add(-1, blocks) }

func (m *Meter) add(running, blocks int) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if m.running > 0 {
		m.total.Busy += now.Sub(m.counted)
	}
	m.counted = now
	m.running += running
	m.total.Blocks += int64(blocks)
	busy := m.total.Busy - m.periodStart.Busy
	if busy < period {
		return
	}
	rate := float64(m.total.Blocks-m.periodStart.Blocks+1) / busy.Seconds() // one block is unfinished
	if rate < m.total.Slowest || now.Sub(m.slowestAt) > memory {
		m.total.Slowest = rate
		m.slowestAt = now
	}
	m.periodStart = m.total
}

// Read returns the totals, which include the time of running operations.
func (m *Meter) Read() Reading {
	m.add(0, 0)
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.total
	if time.Since(m.slowestAt) > memory {
		r.Slowest = r.Average()
	}
	return r
}
