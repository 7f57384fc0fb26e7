package cache

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// fullBacklogBytes is the unwritten data of one file at which writeQueue.load is 1. Fetches wait only when the
	// unwritten data of all files fills a quarter of the memory tier.
	fullBacklogBytes = 64 << 20
	// A direct write waits until its run has minDirectBytes, because each call and sidecar update
	// costs as much CPU time as receiving 100 KiB. No run grows beyond maxDirectBytes, which
	// already gives the device a deep queue.
	minDirectBytes = 2 << 20
	maxDirectBytes = 4 << 20
	// directWriters is the number of concurrent direct writes to a file. Buffered writes have one
	// writer, because the kernel serializes them.
	directWriters = 4
	// lagTime is how long a file's writers must have been busy before its backlog counts as a slow
	// disk rather than a burst.
	lagTime = 100 * time.Millisecond
	// behindTime is how long the disk counts as too slow after the cache has skipped writing a block. Skipping empties
	// the write queue at once, but readahead must not take that as a sign that the disk has caught up.
	behindTime = time.Second
)

// Values of writeQueue.load at which the cache responds.
const (
	eagerLoad  = 0.5  // short runs are written at once
	memoryLoad = 0.6  // if the disk lags, readahead is limited to what fits in memory
	omitLoad   = 0.75 // if the disk lags, blocks that other nodes own are not stored
	fullLoad   = 0.9  // of Cache.dirtyLoad; those blocks are omitted even in a burst, so that they never wait
)

// A run is consecutive blocks of one chunk that are written with one call. It grows until a writer
// takes it.
type run struct {
	pages []*page // referenced
	mode  writeMode
	state runState
}

type runState uint8

const (
	runFilling runState = iota // too short to be worth a write
	runQueued
	runWriting
	runWritten
)

// end returns the index of the block after r.
func (r *run) end() uint32 { return r.pages[len(r.pages)-1].Index + 1 }

// A writeQueue writes the pages of one object in the background.
type writeQueue struct {
	obj   *object
	write func(*run) // stores a run and releases its pages

	unwritten atomic.Int64 // blocks in runs
	backlog   atomic.Int64 // the part of unwritten that is not in filling runs
	busySince atomic.Int64 // Unix nanoseconds since which writers has not been 0; otherwise 0

	mu       sync.Mutex        // no lock but Cache.mu is acquired under it
	runs     map[*run]struct{} // not yet written
	growing  map[uint32]*run   // those that may be extended, by their end
	queue    []*run
	writers  int
	progress sync.Cond // signaled when a run has been written
}

// load returns how full the queue is, or all queues together if they are fuller. It can exceed 1.
func (q *writeQueue) load() float64 { return q.obj.c.loadOf(q.backlog.Load()) }

// loadOf returns the load of a queue with a backlog of the given number of blocks.
func (c *Cache) loadOf(blocks int64) float64 {
	file := float64(blocks*c.cfg.Geometry.BlockBytes) / float64(c.cfg.Geometry.Scale(fullBacklogBytes))
	return max(file, c.dirtyLoad())
}

// HasWriteBacklog reports whether so much data waits to be written that fetches may be held back.
func (c *Cache) HasWriteBacklog() bool {
	return c.loadOf(c.dirty.Load()) >= memoryLoad || c.diskIsBehind()
}

// dirtyLoad returns the used share of the memory for unwritten blocks. At 1, fetches must not add to it.
func (c *Cache) dirtyLoad() float64 {
	return float64(c.dirty.Load()) / float64(int64(c.pages.fixed)/4+c.pages.borrowed()*3/4+1)
}

// lags reports whether the disk has been too slow to bring the queue below the given load.
func (q *writeQueue) lags(load float64) bool {
	since := q.busySince.Load()
	return since != 0 && q.load() >= load && (q.obj.c.diskIsBehind() || time.Since(time.Unix(0, since)) >= lagTime)
}

// diskIsBehind reports whether copies have recently arrived faster than the disk could store them.
func (c *Cache) diskIsBehind() bool { return time.Since(time.Unix(0, c.omittedAt.Load())) < behindTime }

// add takes over the caller's reference to p. The fetch that delivered p must call submit when it ends.
func (q *writeQueue) add(p *page, mode writeMode) {
	o, g := q.obj, q.obj.c.cfg.Geometry
	o.c.dirty.Add(1)
	q.unwritten.Add(1)
	q.mu.Lock()
	defer q.mu.Unlock()
	r := q.growing[p.Index]
	delete(q.growing, p.Index)
	displaced := []*run{q.growing[p.Index+1]} // if two fetches delivered p
	if r == nil || r.mode != mode {
		displaced = append(displaced, r)
		r = &run{mode: mode}
		if q.runs == nil {
			q.runs = make(map[*run]struct{})
			q.growing = make(map[uint32]*run)
			q.progress.L = &q.mu
		}
		q.runs[r] = struct{}{}
	}
	r.pages = append(r.pages, p)
	if r.state == runQueued {
		q.backlog.Add(1)
	}
	size := int64(len(r.pages)) * g.BlockBytes
	complete := r.end()%g.BlocksPerChunk() == 0 || (mode == writeDirect && size >= maxDirectBytes)
	if !complete {
		q.growing[r.end()] = r
	}
	if complete || mode == writeBuffered || size >= minDirectBytes || q.load() >= eagerLoad {
		q.enqueue(r)
	}
	for _, other := range displaced {
		q.enqueue(other)
	}
}

// submit queues the runs that end within span, which will not grow for now.
func (q *writeQueue) submit(span chunk.Span) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for b := span.First; b < span.End(); b++ {
		q.enqueue(q.growing[b+1])
	}
}

// enqueue passes r to the writers if it is a filling run. The caller holds q.mu. If the cache is
// closed, enqueue releases q.mu while it writes r itself.
func (q *writeQueue) enqueue(r *run) {
	if r == nil || r.state != runFilling {
		return
	}
	r.state = runQueued
	q.queue = append(q.queue, r)
	q.backlog.Add(int64(len(r.pages)))
	if q.writers > 0 && (r.mode != writeDirect || q.writers == directWriters) {
		return
	}
	q.writers++
	q.busySince.CompareAndSwap(0, time.Now().UnixNano())
	if !q.obj.spawn(q.drain) {
		q.mu.Unlock()
		q.drain()
		q.mu.Lock()
	}
}

// drain is one writer. It returns when the queue is empty.
func (q *writeQueue) drain() {
	q.mu.Lock()
	for len(q.queue) > 0 {
		r := q.queue[0]
		q.queue = slices.Delete(q.queue, 0, 1)
		r.state = runWriting
		if q.growing[r.end()] == r {
			delete(q.growing, r.end())
		}
		q.mu.Unlock()
		q.write(r)
		q.mu.Lock()
		r.state = runWritten
		delete(q.runs, r)
		for _, count := range []*atomic.Int64{&q.obj.c.dirty, &q.unwritten, &q.backlog} {
			count.Add(-int64(len(r.pages)))
		}
		q.progress.Broadcast()
	}
	q.writers--
	if q.writers == 0 {
		q.busySince.Store(0)
	}
	q.mu.Unlock()
	q.obj.c.sched.poll() // prefetching may use the disk again
}

// awaitSpace waits until there is memory for more unwritten blocks, or the queue has nothing to write.
func (q *writeQueue) awaitSpace() {
	c := q.obj.c
	if c.dirtyLoad() < 1 {
		return
	}
	c.cfg.CountStall(q.obj.id, 1)
	defer c.cfg.CountStall(q.obj.id, -1)
	q.mu.Lock()
	defer q.mu.Unlock()
	for c.dirtyLoad() >= 1 && q.backlog.Load() > 0 {
		q.progress.Wait()
	}
}

// flush waits until the blocks added so far have been written.
func (q *writeQueue) flush() {
	q.mu.Lock()
	defer q.mu.Unlock()
	runs := slices.Collect(maps.Keys(q.runs))
	for _, r := range runs {
		q.enqueue(r)
	}
	for _, r := range runs {
		for r.state != runWritten {
			q.progress.Wait()
		}
	}
}
