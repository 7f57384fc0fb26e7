package disk

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/evict"
)

// roomPoll is how often a caller that waits for a running eviction checks whether enough is free.
const roomPoll = 10 * time.Millisecond

// SetBudget makes the directory provide the disk space of b. The files that are charged to b must be
// in the directory. They count against its size, and all cached data but pinned data gives way to
// them. Call it before Run and before any object is opened.
func (d *Dir) SetBudget(b *budget.Budget) {
	d.space.budget = b
	b.SetDisk(budgetDisk{d})
}

// charged returns the space of the files that are charged to the budget. mu must be held.
func (l *accounting) charged() Amount {
	if l.budget == nil {
		return Amount{}
	}
	bytes, _ := l.budget.Usage(budget.DiskBytes)
	inodes, _ := l.budget.Usage(budget.Inodes)
	return Amount{bytes, inodes}.Minus(l.waiting).Minus(l.lent)
}

// budgetDisk implements [budget.Disk].
type budgetDisk struct{ d *Dir }

// Limit excludes the relay reserve and pinned data. It lags behind new pins.
func (b budgetDisk) Limit() (bytes, inodes int64) {
	l := &b.d.space
	l.mu.Lock()
	defer l.mu.Unlock()
	_ = l.refreshIfOld() // on error, use the previous value
	limit := l.ownedLimit().Plus(l.charged()).Minus(l.pinned)
	return limit.Bytes, limit.Inodes
}

func (b budgetDisk) MakeRoom(ctx context.Context, bytes, inodes int64) error {
	l := &b.d.space
	n := Amount{bytes, inodes}
	l.mu.Lock()
	l.waiting = l.waiting.Plus(n)
	l.mu.Unlock()
	err := b.d.reserveForFile(ctx, n)
	l.mu.Lock()
	l.waiting = l.waiting.Minus(n)
	if err == nil {
		l.reserved = l.reserved.minus(usageOf(n, true))
		l.noteGrowth(n)
	}
	l.mu.Unlock()
	b.d.restoreRelayReserve()
	return err
}

// reserveForFile reserves n, like a copy, for a file that cannot be evicted. It waits while copies,
// then owned data and then open objects are evicted. It gives up only after a round that began with
// a new walk has freed nothing. On success the caller must call unreserve.
func (d *Dir) reserveForFile(ctx context.Context, n Amount) error {
	r := &d.reclaimer
	try := func() bool { return d.space.reserveAhead(n) }
	for round := 0; ctx.Err() == nil; round++ {
		before := d.removals()
		if r.await(ctx, evict.NoStore, n, try) || r.await(ctx, evict.Pinned, n, try) {
			return nil
		}
		if d.shrinkOpenObjects(ctx, n, try) {
			return nil
		}
		if round > 0 && d.removals() == before {
			break
		}
		r.victimsCurrent.Store(false) // objects may have been stored or closed since the last walk
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return fmt.Errorf("cache directory %s has reached its size or --min-free, and the rest is pinned or in use: %w",
		d.cfg.Path, unix.ENOSPC)
}

// removals returns a number that grows whenever cached data is evicted.
func (d *Dir) removals() int64 { return d.stats.EvictedBytes.Load() + d.stats.PunchedBlocks.Load() }

// restoreRelayReserve starts eviction after charged files have grown. They may borrow half of the
// relay reserve, so that a small file does not displace owned data from a full cache.
func (d *Dir) restoreRelayReserve() {
	l := &d.space
	l.mu.Lock()
	reserve := l.relayReserve()
	left := l.freeForOwned().Plus(Amount{reserve.Bytes / 2, reserve.Inodes / 2})
	need := l.excess(Amount{})
	l.mu.Unlock()
	switch {
	case need.owned.positive() && !left.Covers(Amount{}):
		d.reclaimer.needSpace(evict.Pinned)
		d.reclaimer.wake()
	case need.wants(ofCopies):
		d.reclaimer.wake()
	}
}

// MakeRoom evicts data that gives way to the given class until n more owned data fits. It reports
// whether it does. It reserves nothing.
func (d *Dir) MakeRoom(ctx context.Context, class evict.Class, n Amount) bool {
	n = n.Plus(writeOverhead)
	return d.reclaimer.await(ctx, class, n, func() bool {
		l := &d.space
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.admit(n) == nil && l.fitsOwned(n)
	})
}

// await evicts data for n of the incoming class until try succeeds. It reports false if nothing more
// can be evicted or ctx is done. Only copies and stale data give way to [evict.NoStore].
func (r *reclaimer) await(ctx context.Context, incoming evict.Class, n Amount, try func() bool) bool {
	for !try() {
		if state := r.d.State(); state == Down || state == ReadOnly {
			return false
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(roomPoll):
		case r.turn <- struct{}{}:
			done := try()
			progress := !done && (r.d.space.exact() || r.count(ctx)) && r.reclaimFor(ctx, incoming, n)
			<-r.turn
			if !progress {
				return done || try()
			}
		}
	}
	return true
}

// ownDirTimeout limits how long a new subdirectory waits for eviction.
const ownDirTimeout = 2 * time.Second

// makeOwnDir creates a subdirectory and its parent, and counts both against the size. It does so even
// if no room can be made, because a full disk must not prevent mounts.
func (d *Dir) makeOwnDir(path string) error {
	ctx, cancel := context.WithTimeout(context.Background(), ownDirTimeout)
	defer cancel()
	need := Amount{Bytes: 2 * d.space.allocation().UnitBytes, Inodes: 2}
	if d.reserveForFile(ctx, need) == nil {
		defer d.space.unreserve(need, true)
	}
	err := d.WithTimeout("mkdir", func() error { return os.MkdirAll(path, 0o700) }, func() { _ = os.Remove(path) })
	if err != nil {
		return err
	}
	d.measureOwnFile(filepath.Dir(path))
	d.measureOwnFile(path)
	return nil
}

// measureOwnFile updates the accounting for one of the directory's own files or subdirectories.
func (d *Dir) measureOwnFile(path string) {
	st, err := d.fs.Stat(path)
	if err != nil && !os.IsNotExist(err) {
		return // keep the previous size
	}
	l := &d.space
	l.mu.Lock()
	defer l.mu.Unlock()
	before, known := l.ownFiles[path]
	growth := Amount{Bytes: st.Used - before}
	if err != nil {
		delete(l.ownFiles, path)
	} else {
		l.ownFiles[path] = st.Used
		if !known {
			growth.Inodes = 1
		}
	}
	l.ownBytes += growth.Bytes
	l.noteGrowth(growth)
}

// measureOwnDir calls measureOwnFile for a subdirectory and up to limit of its entries, and returns
// their number.
func (d *Dir) measureOwnDir(name string, limit int) int {
	d.measureOwnFile(d.store.path(name))
	dir, err := d.fs.OpenFile(d.store.path(name), os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return 0
	}
	defer dir.Close()
	entries, _ := dir.Names(limit) // the names before an error are still valid
	for _, entry := range entries {
		d.measureOwnFile(d.store.path(name, entry))
	}
	return len(entries)
}
