package objstore

import (
	"context"
	"sync"
	"time"
)

// idleTTL is how long the shortest round trip stands for the idle path. After that, the route may have changed. LEDBAT
// keeps its base delay for as long (RFC 6817, section 2.5).
const idleTTL = 10 * time.Minute

// A queue delays every response, so a pathMeter uses the fastest of two intervals. An interval is one response, unless
// the times include the server's, which varies widely. It must then outlast a burst, whose slow responses come last.
const (
	proxiedSamples  = 8
	proxiedInterval = time.Second
)

// A Path describes the network between this node and a bucket, without the time that the server takes. The zero value
// means that the bucket is near, or that nothing is known.
type Path struct {
	RoundTrip time.Duration // while the links are idle
	Queue     time.Duration // that packets now wait at full links, in addition
	Throttled bool          // the bucket, or the node's own limit ([Pace]), holds requests back
}

// minDistance is the round trip from which a bucket is distant. Within a region, it is 2 ms at most.
const minDistance = 10 * time.Millisecond

// IsDistant reports whether the bucket is in another region.
func (p Path) IsDistant() bool { return p.RoundTrip >= minDistance }

// A PathSample is what one response shows about a [Path].
type PathSample struct {
	Host string
	// Shortest and Smoothed are the round trips of the response's connection, as TCP has measured them.
	Shortest, Smoothed time.Duration
	// Response is the time from the end of the request to the header of the response.
	Response time.Duration
	// Proxied means that the round trips are only estimated from Response.
	Proxied bool
}

// A pathMeter estimates a [Path]. The zero value is ready to use, and its methods are safe for concurrent use.
type pathMeter struct {
	mu     sync.Mutex
	path   Path
	host   string
	idleAt time.Time // when path.RoundTrip was measured

	current, previous interval
}

// An interval summarizes consecutive samples.
type interval struct {
	start   time.Time
	samples int
	least   time.Duration // of Smoothed
}

func (m *pathMeter) observe(now time.Time, s PathSample) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s.Host != m.host { // after a redirect
		m.host = s.Host
		m.path = Path{RoundTrip: s.Shortest}
	}
	if s.Shortest <= m.path.RoundTrip || now.Sub(m.idleAt) > idleTTL {
		m.path.RoundTrip = s.Shortest
		m.idleAt = now
	}
	isLongEnough := m.current.samples >= proxiedSamples && now.Sub(m.current.start) >= proxiedInterval
	if isLongEnough || !s.Proxied {
		m.previous = m.current
		m.current = interval{start: now, least: s.Smoothed}
	}
	m.current.samples++
	m.current.least = min(m.current.least, s.Smoothed)
	// TCP takes one sample for each request, so an old connection lags behind. The estimate therefore fades slowly, but
	// never exceeds what this response has waited.
	queue := max(m.path.Queue*3/4, min(m.current.least, m.previous.least)-m.path.RoundTrip)
	m.path.Queue = max(0, min(queue, s.Response-m.path.RoundTrip))
}

func (m *pathMeter) get() Path {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.path
}

// roundTrips returns the time that n round trips take now.
func (m *pathMeter) roundTrips(n time.Duration) time.Duration {
	p := m.get()
	return n * (p.RoundTrip + p.Queue)
}

type pathKey struct{}

// ObservePath records a sample for the bucket that a request with ctx has gone to; see [Hedger.Path]. It does nothing
// unless the request has passed through a [Hedger].
func ObservePath(ctx context.Context, s PathSample) {
	if m, ok := ctx.Value(pathKey{}).(*pathMeter); ok {
		m.observe(time.Now(), s)
	}
}
