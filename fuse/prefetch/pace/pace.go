// Package pace decides how far ahead of a sequential reader to fetch.
//
// A training job reads many shards at once, each at a fraction of the link's rate. If every shard were fetched at full
// speed, urgent data would compete for the link with data that is needed seconds later. The package therefore fetches
// only as much as the reader will consume within the horizon. The horizon is the time allowed for serving a request.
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
	// LoaderBurst is the value of burstBytes to pass to [Meter.Distance] for a data loader. A loader reads in a burst
	// whenever its queue has room. Such a burst should not make a slow loader look like a fast reader.
	LoaderBurst = 4 << 20
	// maxSpeedup bounds how much faster a reader is assumed to be if it no longer has to wait.
	maxSpeedup = 32
)

// A Meter measures the speed of a reader. It keeps running totals of bytes and time, which decay exponentially with the
// horizon as the time constant. For a steady reader, the byte total thus equals the bytes read in one horizon. The zero
// value is ready to use.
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
// in the last horizon.
//
// The distance is larger in two cases. If the reader is faster than a single response, the distance grows so that
// several requests run at once. If the reader is starved (see [Meter.Starved]), the distance covers what the reader
// would have consumed without waiting. In both cases, burstBytes is first subtracted from the bytes consumed, so that a
// short burst has no effect; see [LoaderBurst].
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

// Limit returns the largest useful lookahead, in bytes. It is twice the number of bytes that the node may have in
// flight. That keeps the reader busy even if one response takes several times as long as usual.
func Limit(c chunk.Conditions) int64 { return 2 * c.Requests * c.RequestBytes }
