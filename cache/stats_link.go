package cache

import "time"

const (
	// linkPeriod is long enough that a burst from socket buffers does not count as a rate.
	linkPeriod = 500 * time.Millisecond
	// fullLinkShare is the share of its nominal speed at which a link is full. Headers take the rest, and so do data
	// that the cache does not see.
	fullLinkShare = 0.7
)

// A linkMeter measures the rate at which the node receives blocks from all sources.
type linkMeter struct {
	start time.Time // of the current period
	bytes int
	rate  float64 // in the previous period, in bytes per second
}

func (m *linkMeter) add(now time.Time, bytes int) {
	m.bytes += bytes
	if elapsed := now.Sub(m.start); elapsed >= linkPeriod {
		*m = linkMeter{start: now, rate: float64(m.bytes) / elapsed.Seconds()}
	}
}

// fills reports whether the blocks fill a link with the given bytes per second. It is false for a speed of 0.
func (m *linkMeter) fills(linkRate float64) bool {
	return linkRate > 0 && m.rate >= fullLinkShare*linkRate
}
