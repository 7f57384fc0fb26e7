package transfer

import (
	"sync"
	"time"
)

const (
	// peakSample is long enough that filling or draining socket buffers does not pass for bandwidth.
	peakSample = time.Second
	// peakMemory outlasts the pauses of a busy node. A link that degrades keeps its earlier peak for
	// between one and two such periods.
	peakMemory = 10 * time.Second
)

// A PeakRate is the highest recent throughput in one direction. The current throughput of a link may be
// low for lack of demand, but its peak is a lower bound of its capacity. This is the windowed maximum
// of BBR (Cardwell et al., ACM Queue 14(5), 2016).
//
// The zero value has seen no traffic. A PeakRate is safe for concurrent use.
type PeakRate struct {
	mu          sync.Mutex
	sampleStart time.Time
	sample      sample
	periodStart time.Time
	current     int64 // highest sample of this period, in bytes per second
	previous    int64 // the same for the preceding period
}

// A sample sums the transfers that ended within peakSample.
type sample struct {
	bytes     int64
	transfers int64
	took      time.Duration
}

// bytesPerSecond returns the sample's rate. Transfers that share a slow link can end together, so the
// bytes are spread over their mean duration if that is longer than the sample.
func (s sample) bytesPerSecond() int64 {
	mean := s.took / time.Duration(max(1, s.transfers))
	return int64(float64(s.bytes) / max(peakSample, mean).Seconds())
}

// Add records the end of a transfer of n bytes, and how long it took.
func (p *PeakRate) Add(n int64, took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.advance(time.Now())
	p.sample.bytes += n
	p.sample.transfers++
	p.sample.took += took
}

// BytesPerSecond returns the peak. It is zero until a sample is complete.
func (p *PeakRate) BytesPerSecond() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.advance(time.Now())
	return max(p.current, p.previous)
}

// advance ends the sample and the period if they are due.
func (p *PeakRate) advance(now time.Time) {
	if now.Sub(p.sampleStart) < peakSample {
		return
	}
	p.current = max(p.current, p.sample.bytesPerSecond())
	if age := now.Sub(p.periodStart); age >= peakMemory {
		p.previous = p.current
		if age >= 2*peakMemory {
			p.previous = 0
		}
		p.current = 0
		p.periodStart = now
	}
	p.sampleStart = now
	p.sample = sample{}
}
