package cache

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Limits of what is remembered of the traffic of objects.
const (
	maxTraffic    = 256
	trafficFor    = 2 * time.Minute // after the last block
	latelySeconds = 5               // seconds
)

// Traffic is what has come and gone of one object lately.
type Traffic struct {
	Object                     chunk.Object
	Received, FromOrigin, Sent int64 // bytes; FromOrigin is a part of Received
	Cached                     int64 // bytes that the disk tier holds
	Started, Last              time.Time
	Rate                       float64 // at which it comes, bytes a second, over the last five
	Open                       bool    // by a reader of this node
}

// traffic counts for one object. It outlives the object's shared state.
type traffic struct {
	object                     chunk.Object
	received, fromOrigin, sent atomic.Int64
	here                       atomic.Int64 // as of the last block that came
	begun                      time.Time    // guarded by trafficTable.mu
	last                       atomic.Int64 // Unix nanoseconds
	open                       atomic.Int64 // files
	lately                     lately
}

// lately is what came in each of the last seconds. The zero value is ready.
type lately struct {
	mu      sync.Mutex
	seconds [latelySeconds]struct{ at, bytes int64 } // at: Unix time
}

func (l *lately) add(now time.Time, n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &l.seconds[now.Unix()%latelySeconds]
	if s.at != now.Unix() {
		s.at, s.bytes = now.Unix(), 0
	}
	s.bytes += int64(n)
}

func (l *lately) restart() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.seconds[:])
}

// rate returns how much came a second, where the first bytes came at begun.
func (l *lately) rate(begun, now time.Time) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	from := now.Unix() - latelySeconds + 1
	var sum int64
	for _, s := range l.seconds {
		if s.at >= from {
			sum += s.bytes
		}
	}
	return float64(sum) / max(time.Second, min(now.Sub(begun), now.Sub(time.Unix(from, 0)))).Seconds()
}

// trafficTable remembers objects with traffic. The zero value is ready.
type trafficTable struct {
	mu sync.Mutex
	m  map[chunk.ObjectID]*traffic // guarded by mu
}

// of returns the counters of an object.
func (t *trafficTable) of(obj chunk.Object, id chunk.ObjectID) *traffic {
	t.mu.Lock()
	defer t.mu.Unlock()
	if x := t.m[id]; x != nil {
		return x
	}
	if t.m == nil {
		t.m = make(map[chunk.ObjectID]*traffic)
	}
	now := time.Now()
	x := &traffic{object: obj, begun: now}
	x.last.Store(now.UnixNano())
	if len(t.m) >= maxTraffic {
		t.makeRoom()
	}
	t.m[id] = x
	return x
}

// restart counts an object anew, if anything was counted of it.
func (t *trafficTable) restart(id chunk.ObjectID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if x := t.m[id]; x != nil {
		x.begun = time.Now()
		for _, n := range [...]*atomic.Int64{&x.received, &x.fromOrigin, &x.sent, &x.here} {
			n.Store(0)
		}
		x.lately.restart()
	}
}

// makeRoom forgets the object whose last block is the oldest. Callers hold mu.
func (t *trafficTable) makeRoom() {
	var oldest chunk.ObjectID
	var at int64
	for id, x := range t.m {
		if last := x.last.Load(); at == 0 || last < at {
			oldest, at = id, last
		}
	}
	delete(t.m, oldest)
}

func (x *traffic) touch() { x.last.Store(time.Now().UnixNano()) }

// Traffic returns what has come and gone lately, by object.
func (c *Cache) Traffic() map[chunk.ObjectID]Traffic {
	t := &c.traffic
	t.mu.Lock()
	defer t.mu.Unlock()
	out := make(map[chunk.ObjectID]Traffic, len(t.m))
	now := time.Now()
	for id, x := range t.m {
		last := time.Unix(0, x.last.Load())
		if now.Sub(last) > trafficFor {
			delete(t.m, id)
			continue
		}
		out[id] = Traffic{Object: x.object, Received: x.received.Load(), FromOrigin: x.fromOrigin.Load(), Sent: x.sent.Load(),
			Cached: x.here.Load(), Started: x.begun, Last: last, Rate: x.lately.rate(x.begun, now), Open: x.open.Load() > 0}
	}
	return out
}
