package fuse

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
)

const (
	// obsoleteInterval is how often a mount checks whether deleted names have piled up.
	obsoleteInterval = 5 * time.Second
	// minObsolete is the fewest deleted or replaced records that are worth a sweep.
	minObsolete = 512
	// roomTimeout is how long a request that was refused memory waits for the tenant's other mounts to free some. If
	// the wait times out, further such requests fail without waiting for the next roomTimeout.
	roomTimeout = 2 * time.Second
	// roomRetryInterval is the pause between retries during that wait.
	roomRetryInterval = 50 * time.Millisecond
)

// A reclaimer frees the names of a read-only mount. It implements [namespace.Kernel].
type reclaimer struct {
	fs             *fileSystem
	dropUnused     func() error
	missing, hints *budget.Account // see namespace.Config
	started        int64           // monotonicNow when this process began to serve the mount

	edges  atomic.Int64 // starts and ends of sweeps; odd during one
	gaveUp atomic.Int64 // monotonicNow when a wait for room last failed

	mu       sync.Mutex
	openDirs map[uint64]int // by node ID; excludes those that a previous process opened
}

// monotonicNow returns nanoseconds on a clock that all processes share.
func monotonicNow() int64 {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // fails only for an invalid clock
	return now.Nano()
}

// run reclaims names when the tenant is short of space or obsolete ones pile up, until ctx is done.
// It also watches the disk of the directory log.
func (r *reclaimer) run(ctx context.Context) {
	store := r.fs.store
	memory, disk := store.Crowded()
	tick := time.NewTicker(obsoleteInterval)
	defer tick.Stop()
	var kept int64 // obsolete records that the last sweep could not free
	for {
		select {
		case <-ctx.Done():
			r.fs.evacuateLog() // for the next process
			return
		case <-r.missing.Crowded():
			r.fs.ns.DropHints()
		case <-r.hints.Crowded():
			r.fs.ns.DropHints()
		case <-memory:
		case <-disk:
		case <-tick.C:
			r.fs.evacuateLog()
			if r.obsolete() >= max(2*kept+minObsolete, store.Records()/2) {
				r.sweep(ctx, false)
				if r.obsolete() >= max(minObsolete, store.Records()/2) { // the kernel caches them
					r.sweep(ctx, true)
				}
				kept = r.obsolete()
			}
			continue
		}
		if store.ShouldShrink() {
			r.sweep(ctx, false)
			kept = min(kept, r.obsolete())
		}
	}
}

// obsolete estimates the records that describe no existing name.
func (r *reclaimer) obsolete() int64 {
	existing := r.fs.store.Counts()
	return r.fs.store.Records() - existing.Files - existing.Dirs
}

// sweep reclaims names and then pauses for as long, so that futile sweeps cannot occupy a core.
func (r *reclaimer) sweep(ctx context.Context, prune bool) {
	start := time.Now()
	r.edges.Add(1)
	err := r.fs.ns.Reclaim(ctx, r, prune)
	r.edges.Add(1)
	if err != nil && ctx.Err() == nil {
		r.fs.errs.warn("cannot reclaim directory entries", "error", err)
	}
	_ = backoff.Sleep(ctx, time.Since(start)) // run checks ctx
}

// retry calls op again while it fails for lack of memory that may yet be freed. The refusal itself
// has woken the reclaimers of the tenant's mounts.
func (r *reclaimer) retry(ctx context.Context, op func() error) error {
	err := op()
	if !errors.Is(err, budget.ErrExhausted) || time.Duration(monotonicNow()-r.gaveUp.Load()) < roomTimeout {
		return err
	}
	done := r.fs.store.NeedRoom()
	defer done()
	first := r.edges.Load()
	for waited := time.Duration(0); errors.Is(err, budget.ErrExhausted); waited += roomRetryInterval {
		// Wait past the timeout while a sweep is running, because sweeping many names takes long. This applies up to
		// the first sweep that began after the refusal.
		edges := r.edges.Load()
		sweeping := edges%2 == 1 && edges-first <= 2
		if waited >= roomTimeout && !sweeping {
			r.gaveUp.Store(monotonicNow())
			return err
		}
		if err := backoff.Sleep(ctx, roomRetryInterval); err != nil {
			return err
		}
		err = op()
	}
	return err
}

func (r *reclaimer) Holds(id uint64) bool { return r.fs.conn.Holds(id) }

func (r *reclaimer) DropUnused() {
	if err := r.dropUnused(); err != nil {
		r.fs.errs.warn("cannot make the kernel drop unused entries", "error", err)
	}
}

func (r *reclaimer) IsOpen(id uint64) (open bool, stamp int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.openDirs[id] > 0, monotonicNow()
}

// openDir counts an open directory. Its handle is the time of the open.
func (r *reclaimer) openDir(id uint64) (handle uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.openDirs[id]++
	return uint64(monotonicNow())
}

func (r *reclaimer) inherited(handle uint64) bool { return int64(handle) < r.started }

func (r *reclaimer) releaseDir(id, handle uint64) {
	if r.inherited(handle) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.openDirs[id]--
	if r.openDirs[id] <= 0 {
		delete(r.openDirs, id)
	}
}

// positionsChanged reports whether a directory was evicted after the handle was opened. That can
// happen only to a handle from a previous process.
func (r *reclaimer) positionsChanged(id, handle uint64) bool {
	return r.inherited(handle) && int64(handle) < r.fs.ns.Evicted(id)
}
