package objstore

// A distant connection that starts on a full link loses packets in slow start, and then stays ten times slower than the
// older ones for many seconds. That costs nothing while the older ones keep the link full. But once the reader waits
// for the slow response, the older connections become idle. The Hedger then requests the rest of that response on one
// of them, and closes the slow connection. This file calls that a move.

import (
	"slices"
	"sync"
	"time"
)

const (
	// maxIdleTracked exceeds the connections that a node uses for a distant bucket.
	maxIdleTracked = 64
	// maxIdleTime is how long the speed of an idle connection is trusted.
	maxIdleTime = 5 * time.Second
	// minFullQueue is the queueing delay that shows a full link. A link with room needs all its connections, and a
	// move closes one.
	minFullQueue = 5 * time.Millisecond
	// moveGain is the factor by which a move must be expected to shorten the rest of a response.
	moveGain = 3
)

// A progress is the part of a response that has been read, and the time that this took.
type progress struct {
	bytes int64
	time  time.Duration
}

// timeFor returns how long n bytes take at the speed of p, which must have bytes.
func (p progress) timeFor(n int64) time.Duration {
	return time.Duration(float64(p.time) * float64(n) / float64(p.bytes))
}

// idleConns mirrors the idle connections to a bucket. It is a stack, because net/http reuses the latest one first.
type idleConns struct {
	mu    sync.Mutex
	stack []idleConn
}

type idleConn struct {
	since  time.Time
	latest progress // its last response
}

// push records that a response has been read to its end.
func (c *idleConns) push(response progress) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.stack) == maxIdleTracked {
		c.stack = slices.Delete(c.stack, 0, 1)
	}
	c.stack = append(c.stack, idleConn{time.Now(), response})
}

// popIf removes the connection that the next request will get, if there is one and wanted accepts it.
func (c *idleConns) popIf(wanted func(idleConn) bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	last := len(c.stack) - 1
	if last < 0 || !wanted(c.stack[last]) {
		return false
	}
	c.stack = c.stack[:last]
	return true
}

// claimFasterConn reports whether an idle connection would deliver the unread range much sooner. The caller must then
// send that request.
func (b *hedgedBody) claimFasterConn() bool {
	roundTrip := b.path.RoundTrip + b.path.Queue
	beganOnFullLink := b.path.IsDistant() && b.path.Queue >= minFullQueue
	isPastSlowStart := b.response.time > stepRoundTrips*roundTrip
	if !beganOnFullLink || !isPastSlowStart || b.response.bytes == 0 {
		return false
	}
	unread := b.end - b.off
	return b.store.idle.popIf(func(c idleConn) bool {
		idleFor := time.Since(c.since)
		isSpare := idleFor > roundTrip && idleFor < maxIdleTime
		isMeasured := c.latest.bytes >= bodyStepBytes
		return isSpare && isMeasured && b.response.timeFor(unread) > moveGain*(roundTrip+c.latest.timeFor(unread))
	})
}
