// Package hedge decides when a slow request should be sent a second time. The second request is called a hedge.
//
// A request is late when it has taken [Factor] times the median of recent comparable requests.
// A [Throttle] limits the additional load. The approach follows Dean and Barroso, "The Tail at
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

// Delay returns how long a request may take before it is late. The request is expected to take n times the median
// latency. Until enough latencies have been recorded, Delay returns [MinDelay] and false.
func (e *Estimator) Delay(n int) (d time.Duration, ok bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.observed-e.computed >= batchSize {
		samples := e.samples
		sorted := samples[:min(e.observed, sampleCount)]
		slices.Sort(sorted)
		e.median = sorted[len(sorted)/2]
		e.computed = e.observed
	}
	return max(MinDelay, Factor*time.Duration(n)*e.median), e.computed > 0
}

const (
	requestsPerHedge = 10
	burstHedges      = 8
)

// A Throttle allows one hedge per 10 requests, in bursts of at most 8. The zero value allows a full
// burst, and its methods are safe for concurrent use.
type Throttle struct {
	mu      sync.Mutex
	deficit int // requests needed to restore the full burst
}

// Record counts one ordinary request.
func (t *Throttle) Record() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.deficit = max(0, t.deficit-1)
}

// Allow reports whether n hedges are allowed and, if so, counts them.
func (t *Throttle) Allow(n int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.deficit > (burstHedges-n)*requestsPerHedge {
		return false
	}
	t.deficit += n * requestsPerHedge
	return true
}
