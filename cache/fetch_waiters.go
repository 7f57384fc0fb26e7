package cache

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

var errNoProgress = errors.New("timed out waiting for data")

// localLevel is the level of local waiters. No fetch waits for them, so they may join any fetch.
const localLevel = chunk.Level(math.MaxUint32)

// A fetch can stall for a reason that concerns only its identity, such as a failing token service.
const (
	// sharedStallTimeout is how long a fetch may make no progress before other identities stop waiting for it. One of
	// those identities then starts a new fetch, which the rest join. The timeout leaves time for a hedge.
	sharedStallTimeout = 1250 * time.Millisecond
	// sharedWaitTimeout bounds the wait for a series of such fetches.
	sharedWaitTimeout = 3 * sharedStallTimeout
)

// A flight holds the fetches and waiters of one chunk. Its fields are guarded by object.mu.
type flight struct {
	fetches []*fetch
	waiters []*waiter

	failures int   // transient failures since the latest block
	lastErr  error // the latest of them
}

// flight returns the flight of the chunk that starts at block base. The caller holds o.mu and must
// add to the flight or call pruneFlight.
func (o *object) flight(base uint32) *flight {
	fl := o.flights[base]
	if fl == nil {
		fl = new(flight)
		o.flights[base] = fl
	}
	return fl
}

func (o *object) pruneFlight(base uint32) {
	if fl := o.flights[base]; len(fl.fetches) == 0 && len(fl.waiters) == 0 {
		delete(o.flights, base)
	}
}

// uncovered returns the blocks of set that no fetch below level will deliver.
func (fl *flight) uncovered(set chunk.BlockSet, level chunk.Level) chunk.BlockSet {
	for _, f := range fl.fetches {
		if f.serves(level) {
			set.Subtract(&f.pending)
		}
	}
	return set
}

// uncoveredFor is like uncovered, but ignores the stalled fetches of identities other than id.
func (fl *flight) uncoveredFor(id chunk.Identity, set chunk.BlockSet, level chunk.Level) chunk.BlockSet {
	for _, f := range fl.fetches {
		if f.serves(level) && f.isSharedWith(id) {
			set.Subtract(&f.pending)
		}
	}
	return set
}

// A waiter is a local reader or a peer that needs blocks of one chunk. It joins the fetches that
// its level allows and starts fetches for the remaining blocks, again after a failure.
type waiter struct {
	obj    *object
	flight *flight
	req    chunk.Request // template for the fetches that the waiter starts
	remote bool          // the waiter is a peer
	refs   bool          // reference blocks until the waiter has used them
	buf    []byte        // if not nil, arriving blocks are copied here and never become ready
	off    int64         // offset of buf in the object
	notify chan struct{}
	since  time.Time
	onWait func(off int64, since time.Time) // see File.OnOriginWait; may be nil
	trace  *activity.Trace                  // of the read that buf belongs to; may be nil

	// Guarded by object.mu.
	missing    chunk.BlockSet
	ready      chunk.BlockSet // arrived, and not yet returned by next
	referenced chunk.BlockSet
	skipped    bool       // an OnlyIfCached waiter gave up on some blocks
	uncached   chunk.Span // the first block that no node had cached; empty if there was none
	source     Source     // of the latest block
	progress   time.Time  // start of the current progress timeout
	resume     time.Time  // before which the waiter starts no fetch
	err        error
}

// addWaiter registers w for the missing blocks. The caller must close it.
func (o *object) addWaiter(w *waiter, missing chunk.BlockSet) *waiter {
	w.obj = o
	w.notify = make(chan struct{}, 1)
	w.since = time.Now()
	w.progress = w.since
	w.missing = missing
	w.ready = missing.Cleared()
	w.referenced = missing.Cleared()
	w.source = FromMemory
	if limit := o.c.cfg.ProgressTimeout; w.req.ProgressTimeout <= 0 || w.req.ProgressTimeout > limit {
		w.req.ProgressTimeout = limit
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	w.flight = o.flight(missing.Base())
	w.flight.waiters = append(w.flight.waiters, w)
	return w
}

func (w *waiter) close() {
	o, fl := w.obj, w.flight
	o.mu.Lock()
	for b := range w.referenced.All() {
		w.unref(b)
	}
	fl.waiters = slices.DeleteFunc(fl.waiters, func(v *waiter) bool { return v == w })
	for _, f := range fl.fetches {
		if w.waitsFor(f) {
			f.watchdog.Reset(linger)
		}
	}
	o.pruneFlight(w.missing.Base())
	o.mu.Unlock()
	if w.refs {
		o.c.sched.poll()
	}
	if w.onWait != nil && w.uncached.Count > 0 {
		w.onWait(int64(w.uncached.First)*o.c.cfg.Geometry.BlockBytes, w.since)
	}
}

func (w *waiter) wake() {
	select {
	case w.notify <- struct{}{}:
	default:
	}
}

// waitsFor reports whether w depends on f. The caller holds object.mu.
func (w *waiter) waitsFor(f *fetch) bool {
	return f.serves(w.req.Level) && f.isSharedWith(w.req.Access.Identity) && w.missing.Intersects(&f.pending)
}

// next waits for blocks and returns those that have arrived since the previous call, with their
// source. It returns an empty set when no block is missing.
func (w *waiter) next(ctx context.Context) (chunk.BlockSet, Source, error) {
	o := w.obj
	o.mu.Lock()
	defer o.mu.Unlock()
	for {
		if w.err == nil {
			w.err = ctx.Err()
		}
		pause := time.Until(w.resume)
		if pause <= 0 {
			w.request()
		}
		if ready := w.ready; !ready.Empty() || w.missing.Empty() {
			w.ready = ready.Cleared()
			return ready, w.source, nil
		}
		left := w.timeLeft()
		if w.err == nil && left <= 0 {
			w.err = w.timeoutError()
		}
		if w.err != nil {
			return chunk.BlockSet{}, 0, w.err
		}
		if pause > 0 {
			left = min(left, pause)
		}
		left = min(left, w.leaveStalledFetches())
		trace := activity.From(ctx)
		trace.Follow(w.awaitedTrace())
		o.mu.Unlock()
		timer := time.NewTimer(left)
		select {
		case <-w.notify:
		case <-ctx.Done():
		case <-timer.C:
		}
		timer.Stop()
		trace.Follow(nil)
		o.mu.Lock()
	}
}

// leaveStalledFetches marks a fetch as stalled if it belongs to another identity and w has waited too long for it. It
// returns the time until w must check again, which is zero or less if it marked a fetch. The caller holds object.mu.
func (w *waiter) leaveStalledFetches() time.Duration {
	next := w.req.ProgressTimeout
	for _, f := range w.flight.fetches {
		if f.req.Access.Identity == w.req.Access.Identity || !w.waitsFor(f) {
			continue
		}
		left := min(sharedStallTimeout-f.sinceProgress(), sharedWaitTimeout-time.Since(w.progress))
		f.stalled = left <= 0
		next = min(next, left)
	}
	return next
}

// awaitedTrace returns the trace of a fetch that w depends on. The caller holds object.mu.
func (w *waiter) awaitedTrace() *activity.Trace {
	if i := slices.IndexFunc(w.flight.fetches, w.waitsFor); i >= 0 {
		return &w.flight.fetches[i].trace
	}
	paused := new(activity.Trace) // by the origin's rate limit
	paused.Set(activity.Origin)
	return paused
}

// request makes sure that the missing blocks are being fetched. The caller holds object.mu.
func (w *waiter) request() {
	if w.err != nil {
		return
	}
	o := w.obj
	need := w.flight.uncoveredFor(w.req.Access.Identity, w.missing, w.req.Level)
	for b := range need.All() {
		switch {
		case o.has(b):
			w.ready.Add(b)
		case w.req.OnlyIfCached:
			w.skipped = true
		default:
			w.unref(b) // its fetch may have failed
			continue
		}
		w.missing.Remove(b)
		need.Remove(b)
	}
	allowed := w.allowance()
	for _, run := range need.Runs() {
		run.Count = min(run.Count, allowed)
		if run.Count > 0 && o.startFetch(w.req, run, nil) == nil {
			w.err = ErrClosed
		}
		allowed -= run.Count
	}
	for _, f := range w.flight.fetches {
		if w.waitsFor(f) {
			w.join(f)
		}
	}
}

// allowance returns how many blocks w may start to fetch. A fetch never waits for a slow peer, so
// without disk space the peer's blocks are fetched in batches that fit in memory.
func (w *waiter) allowance() uint32 {
	switch c := w.obj.c; {
	case !w.remote || w.obj.fitsOnDisk():
		return chunk.MaxChunkBlocks
	case !w.referenced.Empty():
		return 0
	default:
		return uint32(max(1, (c.freeMemory()+int64(c.pages.maxRelay))/2))
	}
}

// join passes w's priority to f and references the blocks that w needs from it.
func (w *waiter) join(f *fetch) {
	if w.req.Priority == chunk.Demand {
		f.ticket.Promote()
	}
	if !w.refs {
		return
	}
	s := memorySpace
	if w.obj.fitsOnDisk() {
		s = diskSpace
	}
	unreferenced := w.missing
	unreferenced.Subtract(&w.referenced)
	for b := range unreferenced.All() {
		if f.pending.Has(b) {
			w.referenced.Add(b)
			*w.counter(w.obj.ref(b, s))++
		}
	}
}

func (w *waiter) counter(p *blockRef) *int {
	if w.remote {
		return &p.peers
	}
	return &p.readers
}

func (w *waiter) unref(block uint32) {
	if w.referenced.Has(block) {
		w.referenced.Remove(block)
		p := w.obj.blockRefs[block]
		*w.counter(p)--
		sentToAllPeers := w.remote && p.peers == 0
		if sentToAllPeers && p.onDisk && !w.obj.hot(block) && w.obj.disk.has(block) {
			w.obj.c.pages.dropStored(pageKey{w.obj.id, block})
		}
		w.obj.trimRef(block, p)
	}
}

// finish releases a block that next returned. If the block was evicted before it could be used, it
// becomes missing again.
func (w *waiter) finish(block uint32, used bool) {
	w.obj.mu.Lock()
	defer w.obj.mu.Unlock()
	w.unref(block)
	if used {
		w.progress = time.Now()
	} else {
		w.missing.Add(block)
	}
}

// timeLeft returns the remainder of the progress timeout. Time in an origin queue that is moving
// does not count. The caller holds object.mu.
func (w *waiter) timeLeft() time.Duration {
	for _, f := range w.flight.fetches {
		if t := f.ticket.QueueProgress(); t.After(w.progress) && w.waitsFor(f) {
			w.progress = t
		}
	}
	return w.req.ProgressTimeout - time.Since(w.progress)
}

// timeoutError describes why w timed out. A peer receives ErrUnavailable only if the origin is at
// fault, because that error ends its search for another source.
func (w *waiter) timeoutError() error {
	err := errNoProgress
	if last := w.flight.lastErr; last != nil {
		err = fmt.Errorf("%w; last error: %w", err, last)
	}
	atOrigin := func(f *fetch) bool { return f.level == chunk.LevelOrigin && w.waitsFor(f) }
	if !w.remote || slices.ContainsFunc(w.flight.fetches, atOrigin) {
		err = objstore.Unavailable(err)
	}
	w.obj.c.stats.Failures.Add(1)
	return err
}
