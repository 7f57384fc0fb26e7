// Package hedge decides when a request is a straggler that should be sent again.
//
// A request is late when it has taken [Factor] times the median of recent comparable requests.
// A [Budget] limits the additional load. The approach follows Dean and Barroso, "The Tail at
// Scale" (CACM, 2013). The package does no I/O and reads no clock.
package hedge

import (
	"slices"
	"sync"
	"time"
)

const (
	// Factor is the multiple of the median latency after which a request is late.
	Factor = 2
	// MinDelay is the shortest delay. It keeps scheduling noise from making requests late.
	MinDelay = 100 * time.Millisecond

	sampleCount = 128 // samples retained
	batchSize   = 8   // samples between computations of the median
)

// An Estimator tracks the median of recent latencies. The zero value is ready to use, and its
// methods are safe for concurrent use.
type Estimator struct {
	mu       sync.Mutex
	samples  [sampleCount]time.Duration
	observed int // samples ever recorded
	computed int // value of observed when median was computed
	median   time.Duration
}

// Observe records one latency.
func (e *Estimator) Observe(d time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.samples[e.observed%sampleCount] = d
	e.observed++
}

// Delay returns the time after which a request that consists of n observed steps is late.
// Until enough samples exist, it returns [MinDelay] and false.
func (e *Estimator) Delay(n int) (d time.Duration, ok bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.observed-e.computed >= batchSize {
		samples := e.samples
		sorted := samples[:min(e.observed, sampleCount)]
		slices.Sort(sorted)
		e.median, e.computed = sorted[len(sorted)/2], e.observed
	}
	return max(MinDelay, Factor*time.Duration(n)*e.median), e.computed > 0
}

const (
	requestsPerHedge = 20
	burstHedges      = 2
)

// A Budget allows one hedge per 20 requests, in bursts of at most two. The zero value is a full
// budget, and its methods are safe for concurrent use.
type Budget struct {
	mu   sync.Mutex
	debt int // requests needed to refill the budget
}

// Earn records one ordinary request.
func (b *Budget) Earn() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.debt = max(0, b.debt-1)
}

// Spend reports whether a hedge is allowed and, if so, charges for it.
func (b *Budget) Spend() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.debt > (burstHedges-1)*requestsPerHedge {
		return false
	}
	b.debt += requestsPerHedge
	return true
}
