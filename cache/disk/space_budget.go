package disk

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/evict"
)

// roomPoll is how often a caller that waits for a running eviction checks whether enough is free.
const roomPoll = 10 * time.Millisecond

// copyRounds is how many times a charge searches for copies to evict before it evicts owned data. It applies only if
// evicting copies could free enough. One search is not enough, because the copies may have been in use.
const copyRounds = 3

// SetBudget lets b allocate this directory's space to files other than cached data, such as unsaved checkpoints. These
// "charged files" must be stored in the directory, and count against its size. Any unpinned cached data may be evicted
// to make room for them. They may also use the file system's free space down to a lower floor; see [Floor.ForSaves].
// Call SetBudget before Run and before any object is opened.
func (d *Dir) SetBudget(b *budget.Budget) {
	d.space.budget = b
	b.SetDisk(budgetDisk{d})
}

// charged returns the space of the files that are charged to the budget. mu must be held.
func (g *gauge) charged() Amount {
	if g.budget == nil {
		return Amount{}
	}
	bytes, _ := g.budget.Usage(budget.DiskBytes)
	inodes, _ := g.budget.Usage(budget.Inodes)
	bytes += inodes * (g.statfs.Allocation().UnitBytes - budget.Allocated(1)) // charges assume a small unit
	return Amount{bytes - g.linkedBytes(), inodes}.Minus(g.waiting)
}

// budgetDisk implements [budget.Disk].
type budgetDisk struct{ d *Dir }

// Limit excludes the relay reserve, pinned data and passthrough files. New pins reduce it only after a delay.
func (b budgetDisk) Limit() (bytes, inodes int64) {
	l := b.d.space.read()
	capacity := l.cached.total.Plus(l.freeForSaves).atLeast(Amount{})
	limit := capacity.Minus(l.relayReserve).Plus(l.charged).Minus(l.pinned).Minus(l.lent.total)
	return limit.Bytes, limit.Inodes
}

// MakeRoom waits until the charge fits, or fails with ENOSPC if nothing more can be evicted. The error also matches
// [ErrDown] if the reason is a disk that has not recovered within a minute.
func (b budgetDisk) MakeRoom(ctx context.Context, bytes, inodes int64) error {
	d := b.d
	n := Amount{bytes, inodes}
	d.space.addWaiting(n)
	if d.awaitChargeWithRetries(ctx, n) {
		return nil
	}
	d.space.addWaiting(Amount{}.Minus(n))
	if err := ctx.Err(); err != nil {
		return err
	}
	if d.State() == Down {
		return fmt.Errorf("cannot evict from cache directory %s: %w: %w", d.cfg.Path, ErrDown, unix.ENOSPC)
	}
	return fmt.Errorf("cache directory %s has reached its size or --min-free, and the rest is pinned or in use: %w",
		d.cfg.Path, unix.ENOSPC)
}

// awaitChargeWithRetries repeats awaitCharge for up to maxPause if the disk failed during the attempt. A disk that
// has paused evicts nothing, although it may hold much that can be evicted.
func (d *Dir) awaitChargeWithRetries(ctx context.Context, n Amount) bool {
	deadline := time.Now().Add(maxPause)
	for {
		started := time.Now()
		wasDown := d.State() == Down // it may recover just before the attempt ends
		if d.awaitCharge(ctx, n) {
			return true
		}
		diskFailed := wasDown || d.FailedSince(started)
		if !diskFailed || ctx.Err() != nil || time.Now().After(deadline) || !d.AwaitRecovery(ctx) {
			return false
		}
	}
}

// awaitCharge reports whether a waiting charge was admitted. One charge evicts at a time, and the
// others use the rest of the batch that it frees.
func (d *Dir) awaitCharge(ctx context.Context, n Amount) bool {
	for !d.admitWaiting(n) {
		if d.reclaimer.charging.TryLock() {
			defer d.reclaimer.charging.Unlock()
			return d.evictForCharge(ctx, n)
		}
		if backoff.Sleep(ctx, roomPoll) != nil {
			return false
		}
	}
	return true
}

// evictForCharge evicts copies, then owned data and then open objects until a waiting charge is
// admitted. On a working disk, it gives up only after a new search of the whole directory, with no writes in
// progress, has freed nothing.
func (d *Dir) evictForCharge(ctx context.Context, n Amount) bool {
	r := &d.reclaimer
	try := func() bool { return d.admitWaiting(n) }
	defer r.urgent.Store(false)
	owned := r.upTo(evict.Reserved)
	owned.wanted = n
	var searched int64 // files and subdirectories, since anything was freed
	for round := 0; ctx.Err() == nil && d.canEvict(); round++ {
		r.urgent.Store(round > 0)
		d.space.cancelEarmark()
		before := d.removals()
		walkedBefore := r.walked.Load()
		if r.await(ctx, request{wanted: n}, try) {
			return true
		}
		l := d.space.read()
		onlyCopies := round < copyRounds && l.freeForOwned.Plus(l.relayReserve).fits(n)
		if !onlyCopies && (r.await(ctx, owned, try) || d.shrinkOpenObjects(ctx, n, try)) {
			return true
		}
		// Count the files that were really examined, because a slow disk ends a sample early. A round that examined
		// none counts as one full sample, so that the loop ends.
		searched += cmp.Or(r.walked.Load()-walkedBefore, sampleFiles)
		if d.removals() != before {
			searched = 0
		}
		exhausted := searched >= l.cached.total.Inodes+prefixes
		if round > 0 && !onlyCopies && !l.reserved.total.positive() && exhausted {
			// The walk missed the copies that were open at the time. Evict that much more owned data instead.
			escaped := l.cached.copies.Minus(l.lent.copies).atLeast(Amount{})
			owned.wanted = n.Plus(escaped)
			return r.await(ctx, owned, try)
		}
		r.victimsCurrent.Store(false)    // objects may have been stored or closed since the last walk
		_ = backoff.Sleep(ctx, roomPoll) // the loop checks ctx
	}
	return false
}

// canEvict reports whether the disk's state allows files to be removed.
func (d *Dir) canEvict() bool {
	state := d.State()
	return state != Down && state != ReadOnly
}

func (g *gauge) addWaiting(n Amount) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.waiting = g.waiting.Plus(n)
}

// admitWaiting ends the wait of a charge if it fits, and reports whether it does.
func (d *Dir) admitWaiting(n Amount) bool {
	g := &d.space
	g.mu.Lock()
	defer g.mu.Unlock()
	l := g.readLocked()
	if !l.freeForSaves.Minus(l.reserved.total).fits(n) {
		return false
	}
	g.waiting = g.waiting.Minus(n)
	g.noteGrowth(n)
	if !l.free.atMost(l.freeForOwned).Minus(n).Covers(l.slack) {
		d.reclaimer.wake()
	}
	return true
}

// removals returns a number that grows whenever cached data is evicted.
func (d *Dir) removals() int64 { return d.stats.EvictedBytes.Load() + d.stats.PunchedBlocks.Load() }

// await calls reclaim until try succeeds. It reports false if nothing more can be evicted or ctx is done.
// It takes only one sample for copies alone, because they may be too rare to search for.
func (r *reclaimer) await(ctx context.Context, req request, try func() bool) bool {
	for !try() {
		if !r.d.canEvict() {
			return false
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(roomPoll):
		case r.turn <- struct{}{}:
			before := r.d.stats.EvictedBytes.Load()
			if r.count(ctx) {
				r.reviewLoans(ctx) // what the kernel has returned gives way before owned data
				r.reclaim(ctx, req)
			}
			lastRound := r.sampled && req.UpTo == evict.NoStore
			<-r.turn
			if lastRound || r.d.stats.EvictedBytes.Load() == before {
				return try()
			}
		}
	}
	return true
}
