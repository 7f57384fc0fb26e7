package process

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/activity"
)

const (
	// maxAncestors covers a command in a pipeline in a script, all of which can end between two estimates.
	maxAncestors = 4
	// maxReaders bounds the processes and the threads that one ReadMeter knows.
	maxReaders = 4096
	// readerIdleTime is how long a ReadMeter remembers a thread, and a process without open files.
	readerIdleTime = 10 * time.Second
	// These limit the waits for /proc, which blocks while a process is in execve. An open waits longer, because its
	// file would not be counted, and a busy machine delays the daemon too.
	maxEstimateWait = 100 * time.Millisecond
	maxFollowWait   = time.Second
	// maxOverdueWaits bounds the reads of /proc that one ReadMeter leaves blocked.
	maxOverdueWaits = 4
	// Estimates take 1/estimateRest of the time, after a burst of estimateBurst.
	estimateRest  = 50
	estimateBurst = 40 * time.Millisecond
)

// Amounts holds bytes by their source.
type Amounts [activity.NumSources]int64

// A ReadMeter estimates how much programs read of the files that the kernel serves without the daemon.
//
// The kernel counts the bytes that each process reads from any file. The meter attributes the growth of that counter to
// the files that the process has open in the mount, up to their size for each open. A program that reads only headers
// thus counts with its headers. The kernel adds the counter of a finished process to that of its parent, so the parent
// takes over the files.
//
// It is safe for concurrent use.
type ReadMeter struct {
	credit func(activity.Source, int64)
	proc   counterSource

	mu         sync.Mutex // never held while /proc is read
	readers    map[uint32]*Reader
	threads    map[uint32]*Reader // nil for a thread that cannot be inspected
	cleared    time.Time          // when threads was last emptied, because IDs are reused
	estimating bool
	busyUntil  time.Time // when the rest that earlier estimates have earned ends
	overdue    int
}

// A Reader is a process that a [ReadMeter] follows. Its fields are guarded by ReadMeter.mu.
type Reader struct {
	id       uint32
	parent   *Reader
	depth    int // the number of its ancestors that the meter follows
	children int
	ended    bool
	used     time.Time
	counters counters // at the latest estimate

	open     Amounts // sizes of the open files with passthrough
	buffered int64   // sizes of the other open files
	files    int     // open files of both kinds

	unread    Amounts // what the process may yet be found to have read
	keep      Amounts // the part of unread that outlasts the next estimate
	served    int64   // sizes of the closed files that the daemon has served, and so has counted itself
	surplus   int64   // bytes read that may belong to open files without passthrough
	hasClosed bool    // since the latest estimate
}

// NewReadMeter returns a meter that passes its estimates to credit, which must not block.
func NewReadMeter(credit func(from activity.Source, bytes int64)) *ReadMeter {
	return &ReadMeter{
		credit: credit, proc: procCounters{}, readers: make(map[uint32]*Reader), threads: make(map[uint32]*Reader),
	}
}

// Known is like [ReadMeter.Follow], but does not block. It reports false if Follow is needed.
func (m *ReadMeter) Known(thread uint32) (*Reader, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r, isKnown := m.threads[thread]
	if r == nil {
		return nil, isKnown || thread == 0
	}
	return r, !r.ended
}

// Follow returns the process of a thread, or nil if it cannot be inspected. Call it before the thread gets its file.
func (m *ReadMeter) Follow(thread uint32) *Reader {
	if r, isKnown := m.Known(thread); isKnown {
		return r
	}
	m.briefly(maxFollowWait, func() {
		var r *Reader
		if id, err := m.proc.process(thread); err == nil {
			r = m.follow(id, maxAncestors)
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		if len(m.threads) == maxReaders {
			clear(m.threads)
		}
		m.threads[thread] = r
	})
	r, _ := m.Known(thread)
	return r
}

// follow returns the reader for a process. It adds the process and some of its ancestors if they are new.
func (m *ReadMeter) follow(id uint32, ancestors int) *Reader {
	m.mu.Lock()
	r := m.readers[id]
	isFull := len(m.readers) >= maxReaders
	m.mu.Unlock()
	if r != nil || isFull {
		return r
	}
	if ancestors == maxAncestors {
		m.estimate() // what earlier commands of the same shell have read must not count for this one
	}
	now, err := m.proc.counters(id)
	if err != nil {
		return nil
	}
	r = &Reader{id: id, counters: now, used: time.Now()}
	if parent := m.proc.parent(id); parent != 0 && ancestors > 0 {
		r.parent = m.follow(parent, ancestors-1)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if other := m.readers[id]; other != nil {
		return other
	}
	if r.parent != nil {
		r.depth = r.parent.depth + 1
		r.parent.children++
	}
	m.readers[id] = r
	return r
}

// briefly calls inspect, but waits only up to limit for it. It does nothing while too many calls are overdue.
func (m *ReadMeter) briefly(limit time.Duration, inspect func()) {
	m.mu.Lock()
	isBlocked := m.overdue >= maxOverdueWaits
	m.mu.Unlock()
	if isBlocked {
		return
	}
	countOverdue := func(n int) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.overdue += n
	}
	done := make(chan struct{}, 2)
	timer := time.AfterFunc(limit, func() {
		countOverdue(1)
		done <- struct{}{}
	})
	go func() {
		inspect()
		if !timer.Stop() {
			countOverdue(-1)
		}
		done <- struct{}{}
	}()
	<-done
}

// An OpenFile is a file whose reads a [ReadMeter] may have to estimate.
type OpenFile struct {
	Reader      *Reader // nil if it is unknown; the meter then ignores the file
	Passthrough Amounts // its size, if the daemon will see none of its reads
	Buffered    int64   // its size otherwise
}

// heir returns r, or the ancestor that has taken over its files.
func (r *Reader) heir() *Reader {
	for r != nil && r.ended {
		r = r.parent
	}
	return r
}

// Open records a new file.
func (m *ReadMeter) Open(f *OpenFile) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := f.Reader.heir()
	if r == nil {
		f.Reader = nil
		return
	}
	r.files++
	r.buffered += f.Buffered
	for from, bytes := range f.Passthrough {
		r.open[from] += bytes
		r.unread[from] += bytes
		r.keep[from] += bytes
	}
}

// Close ends a file that was passed to Open. wasServed says that the daemon has seen reads of it.
func (m *ReadMeter) Close(f *OpenFile, wasServed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := f.Reader.heir()
	if r == nil {
		return
	}
	r.files--
	r.hasClosed = true
	r.buffered -= f.Buffered
	for from, bytes := range f.Passthrough {
		r.open[from] -= bytes
	}
	if wasServed {
		r.served += f.Buffered
	} else {
		r.unread[activity.FromPageCache] += f.Buffered
		r.keep[activity.FromPageCache] += f.Buffered
	}
}

// Estimate credits what the processes have read since the previous estimate. The more often it is called, the less of
// their other reads can count. It does nothing while earlier estimates have used up their time.
func (m *ReadMeter) Estimate() {
	m.mu.Lock()
	isIdle := len(m.readers) == 0 && len(m.threads) == 0
	m.mu.Unlock()
	if !isIdle {
		m.briefly(maxEstimateWait, m.estimate)
	}
}

func (m *ReadMeter) estimate() {
	start := time.Now()
	readers, mayStart := m.startEstimate(start)
	if !mayStart {
		return
	}
	// Children come first, so that a parent has the files of each child whose bytes its counter includes.
	slices.SortFunc(readers, func(a, b *Reader) int { return cmp.Compare(b.depth, a.depth) })
	for _, r := range readers {
		now, err := m.proc.counters(r.id)
		m.mu.Lock()
		switch {
		case err == nil:
			m.attribute(r, now, start)
		case Gone(err) || start.Sub(r.used) > readerIdleTime:
			m.end(r)
		}
		m.mu.Unlock()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.estimating = false
	m.busyUntil = m.busyUntil.Add(estimateRest * min(time.Since(start), estimateBurst))
}

func (m *ReadMeter) startEstimate(now time.Time) (readers []*Reader, mayStart bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.estimating || m.busyUntil.Sub(now) > estimateRest*estimateBurst {
		return nil, false
	}
	m.estimating = true
	if m.busyUntil.Before(now) {
		m.busyUntil = now
	}
	if now.Sub(m.cleared) > readerIdleTime {
		clear(m.threads)
		m.cleared = now
	}
	for _, r := range m.readers {
		r.keep = r.open // the counters that are read next include all reads of the files that are closed by now
	}
	return slices.Collect(maps.Values(m.readers)), true
}

// attribute divides the growth of a reader's counters among its files. m.mu must be held.
func (m *ReadMeter) attribute(r *Reader, now counters, at time.Time) {
	bytes := r.surplus + max(0, now.read-r.counters.read) + max(0, now.mapped-r.counters.mapped)
	bytes = max(0, bytes-r.served)
	var rounding int64
	if r.hasClosed {
		rounding = counterUnit
	}
	for from := range activity.NumSources {
		n := min(r.unread[from], bytes+rounding)
		if n > 0 {
			m.credit(from, n)
		}
		rounding -= max(0, n-bytes)
		bytes = max(0, bytes-n)
		r.unread[from] = min(r.unread[from]-n, r.keep[from])
	}
	r.surplus = min(bytes, r.buffered)
	r.counters = now
	r.served = 0
	if r.hasClosed || r.files > 0 || r.children > 0 {
		r.used = at
	}
	r.hasClosed = false
	if at.Sub(r.used) > readerIdleTime {
		r.parent.release()
		r.parent = nil // the process still runs, so its counter is not its parent's
		m.end(r)
	}
}

func (r *Reader) release() {
	if r != nil {
		r.children--
	}
}

// end stops following a process, and gives its files to its parent. m.mu must be held.
func (m *ReadMeter) end(r *Reader) {
	r.ended = true
	delete(m.readers, r.id)
	r.parent.release()
	heir := r.heir()
	if heir == nil {
		return
	}
	heir.counters.read += r.counters.read // that part of the growth is accounted for
	heir.files += r.files
	heir.buffered += r.buffered
	heir.served += r.served
	heir.surplus += r.surplus
	heir.hasClosed = true
	for from := range activity.NumSources {
		heir.open[from] += r.open[from]
		heir.unread[from] += r.unread[from]
		heir.keep[from] += r.keep[from]
	}
}
