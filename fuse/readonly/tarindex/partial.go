package tarindex

import (
	"bytes"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Limits on indexes under construction.
const (
	maxPartials     = 1024     // the least recently used is evicted
	maxPartialBytes = 64 << 20 // total memory
	maxTailBytes    = 64 << 10 // headers that span a block boundary
	maxReorderBytes = 4 << 20  // how far ahead out-of-order blocks are buffered
	maxReady        = 1024     // queue for Run; if full, the next block retries

	reorderTTL     = 10 * time.Second // idle time after which buffered blocks may be dropped
	expiryInterval = time.Second
)

// A partialIndex is an index being built from blocks as they arrive.
type partialIndex struct {
	obj chunk.Object
	id  chunk.ObjectID

	users   int  // guarded by partialSet.mu, as are the fields through buffered
	queued  bool // waiting for or being processed by Run; counts as a user
	again   bool // requeue after processing
	lastUse time.Time
	bytes   int64 // accounted memory, including buffered

	next     int64            // scan position
	buffered map[int64][]byte // out-of-order blocks by offset

	// scanners counts goroutines that hold or await mu in order to read the tar. feed must not wait
	// for them, because they may be waiting for its block.
	scanners atomic.Int32
	mu       sync.Mutex // guards the fields below
	s        *Scanner   // nil once complete
	tail     []byte     // incomplete headers, starting at tailAt
	tailAt   int64
	ahead    bool // a block arrived out of order
}

// A partialSet holds the partial indexes. The lock order is partialIndex.mu, partialSet.mu.
type partialSet struct {
	ready chan *partialIndex

	mu        sync.Mutex
	all       map[chunk.ObjectID]*partialIndex
	bytes     int64
	expiredAt time.Time // last run of expireBuffers
}

func (g *partialSet) init() {
	g.ready = make(chan *partialIndex, maxReady)
	g.all = make(map[chunk.ObjectID]*partialIndex)
}

// acquire returns a tar's partial index, creating it if needed. The caller must release it.
func (g *partialSet) acquire(obj chunk.Object, id chunk.ObjectID) *partialIndex {
	g.mu.Lock()
	defer g.mu.Unlock()
	x := g.all[id]
	if x == nil {
		if len(g.all) >= maxPartials {
			g.evictOldest()
		}
		x = &partialIndex{obj: obj, id: id, s: NewScanner(obj.Size)}
		g.all[id] = x
	}
	x.users++
	x.lastUse = time.Now()
	return x
}

func (g *partialSet) release(x *partialIndex) {
	g.mu.Lock()
	defer g.mu.Unlock()
	x.users--
}

// evictOldest removes the least recently used idle entry, if any. g.mu must be held.
func (g *partialSet) evictOldest() bool {
	var oldest *partialIndex
	for _, x := range g.all {
		if x.users == 0 && (oldest == nil || x.lastUse.Before(oldest.lastUse)) {
			oldest = x
		}
	}
	if oldest == nil {
		return false
	}
	g.bytes -= oldest.bytes
	oldest.bytes = 0
	delete(g.all, oldest.id)
	return true
}

// updateSize frees scanned buffers and recomputes x's size. x.mu must be held.
func (g *partialSet) updateSize(x *partialIndex) {
	var n int64
	if x.s != nil {
		n = x.s.Bytes() + int64(len(x.tail))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if x.s != nil {
		x.next = x.s.Next()
	} else {
		x.next = x.obj.Size
	}
	for off, data := range x.buffered {
		if off+int64(len(data)) <= x.next {
			delete(x.buffered, off)
		} else {
			n += int64(len(data))
		}
	}
	g.setSize(x, n)
}

// setSize records x's size and evicts if over the limit. g.mu must be held.
func (g *partialSet) setSize(x *partialIndex, n int64) {
	if g.all[x.id] != x {
		return
	}
	g.bytes += n - x.bytes
	x.bytes = n
	for g.bytes > maxPartialBytes && g.evictOldest() {
	}
}

// buffer copies a block that cannot be scanned yet, unless it is too far ahead or half of the
// memory is in use.
func (g *partialSet) buffer(x *partialIndex, off int64, data []byte) {
	n := int64(len(data))
	wanted := func() bool {
		return off+n > x.next && off < x.next+maxReorderBytes && x.buffered[off] == nil && g.bytes+n <= maxPartialBytes/2 && g.all[x.id] == x
	}
	g.mu.Lock()
	if g.bytes+n > maxPartialBytes/2 {
		g.expireBuffers()
	}
	want := wanted()
	g.mu.Unlock()
	if !want {
		return
	}
	data = bytes.Clone(data)
	g.mu.Lock()
	defer g.mu.Unlock()
	if !wanted() {
		return
	}
	if x.buffered == nil {
		x.buffered = make(map[int64][]byte)
	}
	x.buffered[off] = data
	g.setSize(x, x.bytes+n)
}

// expireBuffers frees the buffers of idle tars, which random reads leave behind. g.mu must be held.
func (g *partialSet) expireBuffers() {
	now := time.Now()
	if now.Sub(g.expiredAt) < expiryInterval {
		return
	}
	g.expiredAt = now
	for _, x := range g.all {
		if x.users > 0 || now.Sub(x.lastUse) < reorderTTL {
			continue
		}
		n := x.bytes
		for _, data := range x.buffered {
			n -= int64(len(data))
		}
		x.buffered = nil
		g.setSize(x, n)
	}
}

// readBuffered fills p from a buffered block and reports success.
func (g *partialSet) readBuffered(x *partialIndex, p []byte, off int64) bool {
	g.mu.Lock()
	data := x.buffered[off]
	g.mu.Unlock()
	return len(data) >= len(p) && copy(p, data) == len(p)
}

// lockForScan locks x for a scan that may block on I/O.
func (x *partialIndex) lockForScan() {
	x.scanners.Add(1)
	x.mu.Lock()
}

func (x *partialIndex) unlockAfterScan() {
	x.mu.Unlock()
	x.scanners.Add(-1)
}

// end frees the scanner. x.mu must be held.
func (x *partialIndex) end() { x.s, x.tail, x.ahead = nil, nil, false }

// queue schedules x for Run.
func (g *partialSet) queue(x *partialIndex) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if x.queued {
		x.again = true
		return
	}
	g.enqueue(x)
}

// enqueue adds x to the queue if there is room. g.mu must be held.
func (g *partialSet) enqueue(x *partialIndex) {
	select {
	case g.ready <- x:
		x.queued = true
		x.users++
	default:
	}
}

func (g *partialSet) unqueue(x *partialIndex) {
	g.mu.Lock()
	defer g.mu.Unlock()
	x.queued = false
	x.users--
	if x.again {
		x.again = false
		g.enqueue(x)
	}
}

// feed scans a newly arrived block. It reports whether Run should finish the index or continue it
// from earlier blocks.
func (g *partialSet) feed(x *partialIndex, off int64, data []byte) bool {
	for !x.mu.TryLock() {
		if x.scanners.Load() > 0 {
			g.buffer(x, off, data)
			return true // the running scan may miss this block
		}
		runtime.Gosched() // another feed holds the lock briefly
	}
	defer x.mu.Unlock()
	if x.s == nil {
		return false
	}
	end := off + int64(len(data))
	next := x.s.Next()
	if next < off && (len(x.tail) == 0 || x.tailAt+int64(len(x.tail)) != off) {
		x.ahead = true
		g.buffer(x, off, data)
		return true
	}
	if next >= end {
		return false
	}
	defer g.updateSize(x)
	w := window{tail: x.tail, at: x.tailAt, data: data, off: off}
	if x.s.Scan(w) == nil {
		x.tail = nil
		return true
	}
	x.tail = w.from(x.s.Next())
	x.tailAt = x.s.Next()
	if x.ahead && x.s.Next() < end {
		g.buffer(x, off, data) // its last header may continue in a buffered block
	}
	return x.ahead
}

// A window is an io.ReaderAt over one block and the tail of the previous one.
type window struct {
	tail []byte // the bytes from at to off, or empty
	at   int64
	data []byte
	off  int64
}

func (w window) ReadAt(p []byte, off int64) (int, error) {
	done := 0
	if len(w.tail) > 0 && off >= w.at && off < w.off {
		done = copy(p, w.tail[off-w.at:])
	}
	if at := off + int64(done) - w.off; done < len(p) && at >= 0 && at < int64(len(w.data)) {
		done += copy(p[done:], w.data[at:])
	}
	if done < len(p) {
		return done, errNotCached
	}
	return done, nil
}

// from copies the bytes starting at off. It returns nil if they are unavailable or too many.
func (w window) from(off int64) []byte {
	switch {
	case len(w.tail) > 0 && off >= w.at && off < w.off:
		if n := len(w.tail) + len(w.data); n <= maxTailBytes {
			return append(append(make([]byte, 0, n), w.tail[off-w.at:]...), w.data...)
		}
	case off >= w.off && off < w.off+int64(len(w.data)):
		if rest := w.data[off-w.off:]; len(rest) <= maxTailBytes {
			return append([]byte(nil), rest...)
		}
	}
	return nil
}
