package disk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// loanBytes approximates the memory of a loan, including its object's key.
const loanBytes = 512

// A loan records that the kernel may read an object's data file directly. Unlinking such a file
// would free nothing, so it is not evicted, and its space is charged to the tenant that asked for it.
// A loan outlasts the last close of the file, because a mapping does.
type loan struct {
	obj      chunk.Object
	size     Amount
	copies   Amount // the part of the object that the accounting now counts as copies
	borrower *borrower
	charged  bool // false while the object is pinned, because the budget leaves out pinned data
}

// A borrower holds the accounts for the loans of one tenant. They are deferrable, so the loans leave
// the tenant room for its own files.
type borrower struct {
	tenant                 string
	loans                  int
	diskGroup, memoryGroup *budget.Group
	bytes, inodes, memory  *budget.Account
}

// Backing returns the data file for passthrough if the object is complete and trusted, the disk is
// healthy, and the object fits into the tenant's share of the disk. Passthrough reads cannot fall
// back to another source. An inline object has no data file. The file is valid until Release, and
// the caller must not close it. A file of an earlier run is refused until it has been verified, which
// Backing starts in the background.
func (f *File) Backing(tenant string) (*os.File, bool) {
	f.mu.Lock() // excludes evictOpen
	defer f.mu.Unlock()
	b := f.stored.Load()
	if b == nil || b.l.inline() || f.d.cfg.Verify == VerifyAlways || f.discarded.Load() ||
		f.d.health.State() != Normal || b.present.Load() != b.blocks {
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
	if !b.lend(tenant) {
		f.d.reclaimer.wake() // earlier loans may have ended
		return nil, false
	}
	f.passthrough.Store(true)
	if b.unverified.Load() != 0 { // after the loan, because the kernel may still have the file from the last run
		b.verifyLater()
		return nil, false
	}
	if b.present.Load() != b.blocks { // punchOne removed a block and may not have seen the flag
		return nil, false
	}
	return file, true
}

// lend calls accounting.lend for the object. It holds b.mu, so that the loan misses no change of usage.
func (b *blockFile) lend(tenant string) bool {
	f := b.f
	b.mu.Lock()
	defer b.mu.Unlock()
	pinned := b.use.copies == 0 && f.d.isPinned(f.obj, f.id)
	n := &loan{obj: f.obj, size: b.use.total(), copies: b.use.copied(), charged: !pinned}
	return f.d.space.lend(f.id, n, tenant)
}

func (d *Dir) isPinned(obj chunk.Object, id chunk.ObjectID) bool {
	if d.cfg.Policy == nil {
		return false
	}
	class, _ := d.cfg.Policy.Classify(obj, id)
	return class == evict.Pinned
}

// lend records a loan to tenant if it fits, and reports whether the object is on loan. An object has
// at most one loan, however many tenants read it.
func (l *accounting) lend(id chunk.ObjectID, n *loan, tenant string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.loans[id] != nil {
		return true
	}
	n.borrower = l.borrowers[tenant]
	if n.borrower == nil {
		n.borrower = newBorrower(l.budget, l.cfg.Memory, tenant)
		l.borrowers[tenant] = n.borrower
	}
	if !n.borrower.charge(n) {
		l.closeIfUnused(n.borrower)
		return false
	}
	n.borrower.loans++
	l.loans[id] = n
	l.lentCopies = l.lentCopies.Plus(n.copies)
	if n.charged {
		l.lent = l.lent.Plus(n.size)
	}
	return true
}

func newBorrower(disk, memory *budget.Budget, tenant string) *borrower {
	b := &borrower{tenant: tenant, diskGroup: disk.Open(tenant), memoryGroup: memory.Open(tenant)}
	b.bytes = b.diskGroup.Deferrable(budget.DiskBytes)
	b.inodes = b.diskGroup.Deferrable(budget.Inodes)
	b.memory = b.memoryGroup.Deferrable(budget.Memory)
	return b
}

// charge charges all of a loan or nothing, and reports which.
func (b *borrower) charge(n *loan) bool {
	if !n.charged {
		// Otherwise a tenant could pin, map and unpin one dataset after another.
		overdrawn := b.bytes.Used() > 0 && !b.bytes.Fits(1) || b.inodes.Used() > 0 && !b.inodes.Fits(1)
		return !overdrawn && b.memory.Charge(loanBytes)
	}
	if !b.memory.Charge(loanBytes) {
		return false
	}
	if b.bytes.Charge(n.size.Bytes) {
		if b.inodes.Charge(n.size.Inodes) {
			return true
		}
		b.bytes.Release(n.size.Bytes)
	}
	b.memory.Release(loanBytes)
	return false
}

// closeIfUnused forgets a borrower without loans. mu must be held.
func (l *accounting) closeIfUnused(b *borrower) {
	if b.loans == 0 {
		b.diskGroup.Close()
		b.memoryGroup.Close()
		delete(l.borrowers, b.tenant)
	}
}

// loanOf returns the loan of an object, or nil. Only its obj field may be used without mu.
func (l *accounting) loanOf(id chunk.ObjectID) *loan {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.loans[id]
}

// loanState reports whether an object is on loan, and whether a tenant is charged for that.
func (l *accounting) loanState(id chunk.ObjectID) (lent, charged bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.loans[id]
	return n != nil, n != nil && n.charged
}

// updateLoan records the usage of an object in its loan, if it has one. Blocks can become copies, or
// cease to be, while they are on loan. mu must be held.
func (l *accounting) updateLoan(id chunk.ObjectID, now usage) {
	n := l.loans[id]
	if n == nil {
		return
	}
	l.lentCopies = l.lentCopies.Minus(n.copies).Plus(now.copied())
	n.copies = now.copied()
}

// chargeLoan charges a loan, if there is one, whose object is no longer pinned.
func (l *accounting) chargeLoan(id chunk.ObjectID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.loans[id]
	if n == nil || n.charged {
		return
	}
	n.charged = true
	n.borrower.bytes.Force(n.size.Bytes)
	n.borrower.inodes.Force(n.size.Inodes)
	l.lent = l.lent.Plus(n.size)
}

// endLoan releases the loan of an object, which must exist.
func (l *accounting) endLoan(id chunk.ObjectID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.loans[id]
	delete(l.loans, id)
	l.lentCopies = l.lentCopies.Minus(n.copies)
	if n.charged {
		n.borrower.bytes.Release(n.size.Bytes)
		n.borrower.inodes.Release(n.size.Inodes)
		l.lent = l.lent.Minus(n.size)
	}
	n.borrower.memory.Release(loanBytes)
	n.borrower.loans--
	l.closeIfUnused(n.borrower)
}

// settleLoan ends the loan of a claimed object if the kernel no longer uses its data file. It reports
// whether the object is free of loans.
func (d *Dir) settleLoan(id chunk.ObjectID) bool {
	if d.space.loanOf(id) == nil {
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
// make the accounting too low but does not affect what a mapping reads.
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

// reviewLoans ends the loans that the kernel has returned, and charges those whose pin has ended.
// It backs off in proportion to the time that this takes.
func (r *reclaimer) reviewLoans(ctx context.Context) {
	start := time.Now()
	if start.Before(r.reviewAfter) {
		return
	}
	d := r.d
	d.space.mu.Lock()
	ids := slices.Collect(maps.Keys(d.space.loans))
	d.space.mu.Unlock()
	for _, id := range ids {
		if ctx.Err() != nil {
			return
		}
		f, ok := d.claim(id)
		if ok {
			d.settleLoan(id)
			f.unclaim()
		}
		n := d.space.loanOf(id)
		if n != nil && !d.isPinned(n.obj, id) {
			d.space.chargeLoan(id)
		}
	}
	r.reviewAfter = time.Now().Add(walkBackoffFactor * time.Since(start))
}
