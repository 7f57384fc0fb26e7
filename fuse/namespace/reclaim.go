package namespace

import (
	"context"
	"errors"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/dirlog"
)

// replyGrace is how long the kernel may take to create the node that a reply names. If it takes
// longer, the node may be stale at its first use, and the kernel repeats the lookup.
const replyGrace = 50 * time.Millisecond

// A Kernel tells [Namespace.Reclaim] which nodes the operating system is still using.
type Kernel interface {
	// Holds reports whether the kernel may still send requests for a node.
	Holds(id uint64) bool
	// IsOpen reports whether a directory is open. stamp is the time of the check. If Reclaim then evicts entries from
	// the directory, it saves stamp as the time of the eviction; see [Namespace.Evicted].
	IsOpen(id uint64) (open bool, stamp int64)
	// DropUnused makes the kernel forget the nodes that no process uses.
	DropUnused()
}

// Reclaim frees the directory entries of deleted and replaced files that the kernel has forgotten. If prune is set, it
// first makes the kernel forget all nodes that no process uses.
//
// While the tenant is still short of memory or disk space, Reclaim takes further steps, cheapest first. It drops the
// entries of existing files too, and prunes the kernel's nodes even if prune is not set.
//
// Calls must not overlap. Reclaim returns the error of its last step, which fails if ctx is done or the entries on disk
// cannot be changed.
func (ns *Namespace) Reclaim(ctx context.Context, k Kernel, prune bool) error {
	store := ns.src.Store
	sweep := store.BeginSweep(k.Holds)
	defer sweep.End()
	if err := backoff.Sleep(ctx, replyGrace); err != nil {
		return err
	}
	if prune {
		k.DropUnused()
	}
	steps := []func() error{
		func() error { return ns.dropObsolete(ctx, sweep) },
		func() error { return sweep.DropDirs(ctx, true) },
		func() error {
			k.DropUnused()
			return errors.Join(sweep.DropDirs(ctx, true), ns.dropObsolete(ctx, sweep))
		},
		func() error { return ns.evictEntries(ctx, sweep, k) },
	}
	return dirlog.CatchFault(func() (err error) {
		for _, step := range steps {
			err = errors.Join(step(), store.Compact(ctx))
			if !store.ShouldShrink() {
				break
			}
		}
		return err
	})
}

func (ns *Namespace) dropObsolete(ctx context.Context, sweep *dirlog.Sweep) error {
	if err := sweep.DropDirs(ctx, false); err != nil {
		return err
	}
	for _, d := range ns.src.Store.AllDirs() {
		if err := sweep.DropObsolete(d, sweep.Unheld(ctx, d, false)); err != nil {
			return err
		}
	}
	return nil
}

// evictEntries drops existing names from the directories that the kernel holds, such as the root.
func (ns *Namespace) evictEntries(ctx context.Context, sweep *dirlog.Sweep, k Kernel) error {
	for _, d := range ns.src.Store.AllDirs() {
		if open, _ := k.IsOpen(d.ID); open {
			continue
		}
		if err := ns.evict(sweep, d, sweep.Unheld(ctx, d, true), k); err != nil {
			return err
		}
	}
	return nil
}

func (ns *Namespace) evict(sweep *dirlog.Sweep, log *dirlog.Dir, unheld []uint32, k Kernel) error {
	if len(unheld) == 0 {
		return nil
	}
	d := stateOf(log)
	d.mu.Lock()
	defer d.mu.Unlock()
	open, stamp := k.IsOpen(log.ID) // a later reader waits for d.mu
	if open || d.listing != nil {
		return nil
	}
	d.listed = time.Time{}
	d.history.allKnown = false
	d.history.late = nil
	d.demand = [scopeKinds]*demand{}
	return sweep.Evict(log, unheld, stamp)
}

// Evicted returns when entries were last evicted from a directory, as a stamp from [Kernel.IsOpen], or 0 if none were.
// An eviction changes the positions of the remaining entries, so it invalidates directory handles that were opened
// earlier. Reclaim skips open directories, but it does not know which directories were opened before a restart. The
// stamp survives a restart, so the caller can use it to detect such handles.
func (ns *Namespace) Evicted(id uint64) int64 {
	d := ns.src.Store.Known(id)
	if d == nil {
		return 0
	}
	return d.Evicted()
}

// DropHints forgets which names were missing and which keys have been counted as skipped.
func (ns *Namespace) DropHints() {
	ns.src.missing.Purge()
	ns.src.Missing.Set(0)
	ns.src.skipped.forget(ns.src.Hints)
}
