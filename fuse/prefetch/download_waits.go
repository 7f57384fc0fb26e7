package prefetch

import (
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxWithheld bounds the waits that a reader keeps until it is known whether they count toward downloads.
const maxWithheld = 16

// recordWait handles a wait for the origin's block at off.
func (r *Reader) recordWait(off int64, since time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed || !r.speculates() {
		return
	}
	if r.size <= streamBytes {
		r.group.smallWaitAt.Store(time.Now().UnixNano())
	}
	c := r.conditions()
	w := wait{start: since, end: time.Now(), afterSeek: r.noteWait(off), fullLink: c.Full, firstInFile: !r.waited}
	r.meter.Wait(w.start, w.end, c)
	r.waited = true
	if r.loadsNext {
		r.noteModelWait()
	}
	if r.expected && off >= headerLimit {
		r.loadAtOwners()
	}
	switch use := r.waitUse(); {
	case (c.Full || c.RelayedBytes > 0) && !r.seeked && r.size > streamBytes:
		// Ignore the wait: a download would compete with this stream for bandwidth.
	case use == countNow:
		r.count(w, c)
	case use == countLater && len(r.withheld) < maxWithheld:
		r.withheld = append(r.withheld, w)
	}
}

// waitUse says whether the reader's waits count toward a download. That stays undecided while the reader has read only
// the header or footer of a large file.
func (r *Reader) waitUse() waitUse {
	switch {
	case r.size <= streamBytes:
		return countNow
	case !r.sawBody:
		return countLater
	}
	return r.policy().waitUse(&r.reading)
}

// countWithheld counts the earlier waits once they have turned out to count toward downloads.
func (r *Reader) countWithheld() {
	if len(r.withheld) == 0 || r.waitUse() != countNow {
		return
	}
	c := r.conditions()
	for _, w := range r.withheld {
		r.count(w, c)
	}
	r.withheld = nil
}

// count adds a wait to the budgets of the following files, the trees above the file, and the file itself.
func (r *Reader) count(w wait, c chunk.Conditions) {
	g := r.group
	w.planned = g.Planned != nil && g.Planned(r.name)
	// The wait for a small file can come in its open, before any read shows that the program wants it.
	isWanted := r.total >= min(r.size, streamBytes) || (w.planned && r.size <= streamBytes)
	if g.OnWait != nil && !w.fullLink && isWanted {
		g.OnWait(r.name, costOf(r.size), budgetFor(w.end.Sub(w.start), c.Bandwidth))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if r.size <= streamBytes {
		g.countInTrees(r.name, r.size, w, c.Bandwidth)
		return
	}
	o := historyOf[objectHistory](g, r.name, w.end)
	w.firstInFile = !o.counted // through any descriptor
	o.counted = true
	o.record(w, c.Bandwidth)
	if g.countInTrees(r.name, r.size, w, c.Bandwidth) {
		g.hint(g.context(), &o.hints, r.speculator, o.nextRange(r.size), chunk.Bulk)
	}
}

// coldTime is how long after a wait for a small file further ones are expected.
const coldTime = 10 * time.Second

// WaitsForSmallFiles reports whether small files have recently come from the origin. They should then be read through a
// [Reader], which counts their waits.
func (g *Group) WaitsForSmallFiles() bool {
	return time.Since(time.Unix(0, g.smallWaitAt.Load())) < coldTime
}

// ReadWhole records that a small file was read without a [Reader].
func (g *Group) ReadWhole(key string, wasCached bool) {
	g.noteConfig(key)
	if !wasCached {
		g.smallWaitAt.Store(time.Now().UnixNano())
	}
}

// Predicts reports whether reads may start the prefetch of other files.
func (g *Group) Predicts() bool { return g.Bytes > 0 && g.Mode() != Random }

// WaitedForOpen records that the open of a file has waited for the origin's metadata or permission. If the file is
// small and in a plan, the plan then runs two more files ahead.
func (g *Group) WaitedForOpen(key string, size int64) {
	if size <= streamBytes && g.OnWait != nil && g.Planned != nil && g.Planned(key) {
		g.OnWait(key, costOf(size), 2*costOf(size))
	}
}

// An objectHistory describes the waits for one object through all descriptors.
type objectHistory struct {
	download
	counted   bool
	requested int64 // the download has reached this offset
	hints     hintQueue
	records   recordHistory

	nextRequested bool // see Reader.loadNextShard
}

// nextRange returns the next range of an object of size bytes that the budget allows. It may be empty.
func (o *objectHistory) nextRange(size int64) span {
	if !o.started {
		if o.rounds < minRounds || o.budget < size {
			return span{}
		}
		o.start()
	}
	s := span{off: o.requested, n: min(o.budget-o.budget%stepBytes, size-o.requested)}
	o.requested += s.n
	o.budget -= s.n
	return s
}
