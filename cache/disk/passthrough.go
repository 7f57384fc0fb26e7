package disk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Limits on a directory's passthrough files; see loan. Further files are read through the daemon, so they can be
// evicted.
const (
	lentPercent = 40       // of the capacity that is not pinned; the rest stays available for saves
	maxLoans    = 16 << 10 // about 6 MiB of memory
)

// A loan records that the kernel may read an object's data file directly. Unlinking such a file would free nothing, so
// it is not evicted. A loan can last beyond the last close, because a memory mapping can.
type loan struct {
	obj    chunk.Object
	use    usage
	pinned bool // exempt from lentPercent, because saves cannot have its space anyway
}

// Backing returns the object's data file, for the kernel to read directly (passthrough). The file is valid until
// Release, and the caller must not close it.
//
// Passthrough reads cannot fall back to another source. Backing therefore succeeds only if the object is complete and
// verified, and the disk is healthy. A file that was cached before [Open], or before any checksum failed on the disk,
// is unverified at first, and Backing starts to verify it in the background.
//
// Backing also reports false if the object is stored inline, or if the directory has reached its limit on passthrough
// files. All tenants share that limit.
func (f *File) Backing() (*os.File, bool) {
	f.mu.Lock() // excludes evictOpen
	defer f.mu.Unlock()
	b := f.stored.Load()
	isWholeFile := b != nil && !b.l.inline() && !f.discarded.Load() && b.present.Load() == b.blocks
	if !isWholeFile || f.d.cfg.Verify == VerifyAlways || f.d.health.State() != Normal {
		return nil, false
	}
	// Passthrough would expose the size of an externally resized file.
	st, err := b.data.Stat()
	if err != nil || st.Size != f.obj.Size {
		f.d.stats.Lost[LossTruncated].Add(1)
		b.discard(fmt.Errorf("data has %d bytes, want %d (%v)", st.Size, f.obj.Size, err))
		return nil, false
	}
	file := b.data.OS()
	if file == nil || !b.probeDirect() {
		return nil, false
	}
	if b.hasOverflow() {
		b.recount()
	}
	if !b.lend() {
		f.d.reclaimer.wake() // earlier loans may have ended
		return nil, false
	}
	f.passthrough.Store(true)
	return file, b.share()
}

// lend records a loan of the object if the limits allow it. It is called before the file is verified, because the
// kernel may still be using the file from the previous run.
func (b *blockFile) lend() bool {
	f := b.f
	b.mu.Lock() // so that the loan misses no change of usage
	defer b.mu.Unlock()
	return !b.partlyOverflows() && f.d.space.lend(f.id, f.obj, b.use, f.d.isPinned(f.obj, f.id))
}

// share reports whether the file is complete and verified, and if so ensures that it is never punched.
func (b *blockFile) share() bool {
	b.distrustAfterDamage()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.present.Load() != b.blocks || b.unverified.Load() != 0 {
		b.verifyLater()
		return false
	}
	if !b.shared {
		b.shared = b.writeStamp(stamp{run: b.f.d.run, inode: b.inode, complete: true, shared: true}) == nil
	}
	return b.shared
}

func (d *Dir) isPinned(obj chunk.Object, id chunk.ObjectID) bool {
	if d.cfg.Policy == nil {
		return false
	}
	class, _ := d.cfg.Policy.Classify(obj, id)
	return class == evict.Pinned
}

// limited returns the part of a loan that counts against lentPercent. A pin does not cover copies.
func (n *loan) limited() usage {
	if n.pinned {
		return usageOf(n.use.copies, true)
	}
	return n.use
}

// lend records a loan if it fits, and reports whether the object is on loan. Beyond the limit it
// refuses pinned objects too, or a tenant could pin, map and unpin one dataset after another.
func (g *gauge) lend(id chunk.ObjectID, obj chunk.Object, use usage, pinned bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.loans[id] != nil {
		return true
	}
	n := &loan{obj, use, pinned}
	lent := g.lent.plus(n.limited())
	unpinned := g.readLocked().capacity.Minus(g.pinned).atLeast(Amount{})
	needed := Amount{lent.total.Bytes * 100, lent.total.Inodes * 100}.divide(lentPercent)
	if len(g.loans) >= maxLoans || !unpinned.Covers(needed) {
		return false
	}
	g.loans[id] = n
	g.lent = lent
	return true
}

func (g *gauge) isLent(id chunk.ObjectID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.loans[id] != nil
}

// updateLoan changes a loan and the total. mu must be held.
func (g *gauge) updateLoan(n *loan, use usage, pinned bool) {
	g.lent = g.lent.minus(n.limited())
	n.use = use
	n.pinned = pinned
	g.lent = g.lent.plus(n.limited())
}

// endLoan releases the loan of an object, which must exist.
func (g *gauge) endLoan(id chunk.ObjectID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.updateLoan(g.loans[id], usage{}, false)
	delete(g.loans, id)
}

// settleLoan ends the loan of a locked object if the kernel no longer uses its data file. It reports
// whether the object is free of loans.
func (d *Dir) settleLoan(id chunk.ObjectID) bool {
	if !d.space.isLent(id) {
		return true
	}
	if d.isOpenElsewhere(d.store.dataPath(id)) {
		return false
	}
	d.space.endLoan(id)
	return true
}

// isOpenElsewhere reports whether a file is open or mapped. The kernel grants a write lease only if
// it is not; see "Leases" in fcntl(2). A file system without leases always reports false, which can
// make the measured usage too low but does not affect what a mapping reads.
func (d *Dir) isOpenElsewhere(name string) bool {
	file, err := d.fs.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return false
	}
	defer file.Close() // ends the lease
	raw, err := file.OS().SyscallConn()
	if err != nil {
		return false
	}
	var leaseErr error
	err = raw.Control(func(fd uintptr) { _, leaseErr = unix.FcntlInt(fd, unix.F_SETLEASE, unix.F_WRLCK) })
	return err == nil && errors.Is(leaseErr, unix.EAGAIN)
}

// reviewLoans ends the loans of files that the kernel no longer uses, and notes which of the others are pinned. It
// backs off in proportion to the time that this takes.
func (r *reclaimer) reviewLoans(ctx context.Context) {
	start := time.Now()
	if start.Before(r.reviewAfter) {
		return
	}
	d := r.d
	d.space.mu.Lock()
	loans := maps.Clone(d.space.loans)
	d.space.mu.Unlock()
	for id, n := range loans {
		if ctx.Err() != nil {
			return
		}
		f, ok := d.lockIdle(id)
		if ok {
			d.settleLoan(id)
			f.unlockIdle()
		}
		pinned := d.isPinned(n.obj, id)
		d.space.mu.Lock()
		d.space.updateLoan(n, n.use, pinned)
		d.space.mu.Unlock()
	}
	r.reviewAfter = time.Now().Add(walkBackoffFactor * time.Since(start))
}
