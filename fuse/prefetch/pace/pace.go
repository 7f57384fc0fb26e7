// Package pace decides how far ahead of a sequential reader to fetch.
//
// A training job reads many shards at once, each at a fraction of the link's rate. If every shard were
// fetched at full speed, the bytes needed now would share the link with bytes needed seconds later. So a
// reader gets only what it will consume within one horizon, the time in which a request can be served.
//
// The package does no I/O and reads no clock.
package pace

import (
	"math"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// MinBytes is how far to fetch ahead of a reader that has consumed nothing yet. It covers the largest read.
	MinBytes = 1 << 20
	// LoaderBurst is the burstBytes argument of [Meter.Distance] for a data loader. A loader reads in bursts whenever
	// its queue has room, although its average rate may be far below that of one response.
	LoaderBurst = 4 << 20
	// maxSpeedup bounds how much faster a reader is assumed to be if it no longer has to wait.
	maxSpeedup = 32
)

// A Meter measures the speed of a reader. Its totals decay exponentially, with the horizon as the time constant. At a
// constant speed, they therefore equal the amounts for one horizon. The zero value has seen no reads.
type Meter struct {
	updated time.Time
	waitEnd time.Time
	bytes   float64
	elapsed float64 // in horizons; approaches 1
	waiting float64 // the part of elapsed in which more requests would have helped
}

// weight returns the share of a faded sum that the latest period of length d has.
func weight(d, horizon time.Duration) float64 { return 1 - math.Exp(-float64(d)/float64(horizon)) }

func (m *Meter) advance(now time.Time, horizon time.Duration) {
	if m.updated.IsZero() {
		m.updated = now
	}
	if !now.After(m.updated) {
		return
	}
	latest := weight(now.Sub(m.updated), horizon)
	m.bytes *= 1 - latest
	m.waiting *= 1 - latest
	m.elapsed = m.elapsed*(1-latest) + latest
	m.updated = now
}

// Consume records that the reader has advanced by n bytes. c.Horizon must be positive.
func (m *Meter) Consume(now time.Time, n int64, c chunk.Conditions) {
	m.advance(now, c.Horizon)
	m.bytes += float64(n)
}

// Wait records that a read was blocked from start until now. Overlapping waits are counted once. A wait on a saturated
// link is not counted, because fetching further ahead would only lengthen the wait.
func (m *Meter) Wait(start, now time.Time, c chunk.Conditions) {
	m.advance(now, c.Horizon)
	if c.Full || !now.After(m.waitEnd) {
		return
	}
	m.waiting = min(m.elapsed, m.waiting+weight(min(now.Sub(start), now.Sub(m.waitEnd)), c.Horizon))
	m.waitEnd = now
}

// Starved reports whether the reader has recently spent more than half of its time waiting for data. Waits on a
// saturated link are not counted.
func (m *Meter) Starved() bool { return m.waiting > m.elapsed/2 }

// Distance returns how many bytes to request ahead of the reader. This is normally [MinBytes] plus the bytes consumed
// in the last horizon. A reader that consumes data faster than a single response delivers it gets more, so that it does
// not run out. A starved reader gets what it would have consumed without waiting. These two increases ignore the first
// burstBytes that were consumed; see [LoaderBurst].
func (m *Meter) Distance(c chunk.Conditions, burstBytes int64) int64 {
	sustained := m.bytes - float64(burstBytes)
	duringTransfer := int64(sustained * float64(c.TransferTime) / float64(c.Horizon))
	distance := int64(m.bytes) + max(0, duringTransfer-c.RequestBytes)
	if m.Starved() {
		working := max(m.elapsed-m.waiting, 1.0/maxSpeedup)
		distance = max(distance, int64(sustained/working))
	}
	return MinBytes + distance
}

// Limit returns the largest useful lookahead in bytes, which is twice what the node may have in flight. It is enough to
// keep the reader busy while one response takes several times as long as usual.
func Limit(c chunk.Conditions) int64 { return 2 * c.Requests * c.RequestBytes }
