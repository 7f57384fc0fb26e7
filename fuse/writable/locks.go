package writable

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/writable/lease"
)

const (
	// maxLocks bounds the locks of a mount, so that all fit in one lease.
	maxLocks = 4 * maxOpenFiles
	// releaseGrace is how long a call that must not wait gives a lock whose file may have been closed. The kernel
	// reports a file's last close only after that call has returned.
	releaseGrace = 300 * time.Millisecond
)

// A locker serves flock and fcntl. It decides between the processes of this mount itself, and takes a lease for all
// their locks on a file. See "Leases" in docs/design/writes.md.
type locker struct{ *core }

// A blocked is the error for a lock that another process on this mount has.
type blocked struct{ by lock }

func (blocked) Error() string { return "another process holds the lock" }

func lockOf(in *gofuse.LkIn) lock {
	return lock{
		Node: in.NodeId, Handle: in.Fh, Owner: in.Owner, Process: in.Lk.Pid,
		IsFlock: in.LkFlags&gofuse.FUSE_LK_FLOCK != 0,
		Start:   in.Lk.Start, End: in.Lk.End, Exclusive: in.Lk.Typ == syscall.F_WRLCK,
	}
}

// SetLk takes or releases a lock, without waiting for its holder.
func (l locker) SetLk(_ <-chan struct{}, in *gofuse.LkIn) gofuse.Status { return l.setLock(in, false) }

// SetLkw takes or releases a lock, and waits for its holder.
func (l locker) SetLkw(_ <-chan struct{}, in *gofuse.LkIn) gofuse.Status { return l.setLock(in, true) }

func (l locker) setLock(in *gofuse.LkIn, waits bool) gofuse.Status {
	n := l.nodes.get(in.NodeId)
	if n == nil {
		return stale
	}
	want := lockOf(in)
	if in.Lk.Typ == syscall.F_UNLCK {
		err := l.unlock(&in.InHeader, n, want.removeFrom)
		return l.storeStatus(err, "unlock", l.nodes.state(n).key)
	}
	err := l.lock(&in.InHeader, n, want, waits)
	if err == nil && !want.IsFlock && in.Fh&writeHandle == 0 {
		l.unlockAtExit(in.Pid, lockOwner{n, want.Owner, want.Process})
	}
	if isLeaseRefused(err) {
		l.cfg.Logger.Warn("cannot store a lock", "key", l.nodes.state(n).key, "error", err)
		err = syscall.ENOLCK
	}
	return l.cfg.Status(err, "lock", l.nodes.state(n).key)
}

// lock takes want. If another process holds it, lock tries again: until it is free if waits is set, and otherwise for
// about releaseGrace.
func (l locker) lock(h *gofuse.InHeader, n *node, want lock, waits bool) error {
	ctx := l.cfg.Context(h)
	held, _, _ := l.locks.of(n)
	isConversion := slices.ContainsFunc(held, want.converts)
	if !want.Exclusive && givesUpExclusive(held, without(held, want)) {
		if err := l.publish(h, n); err != nil {
			return err
		}
	}
	var blockedSince time.Time
	stopWaiting := func() {}
	defer func() { stopWaiting() }()
	for attempts := 0; ; attempts++ {
		_, changed := l.locks.status()
		epoch, err := l.take(ctx, n, want)
		if err == nil {
			err = l.catchUpAfterTake(ctx, h, n, want, epoch, isConversion)
		}
		local, isLocal := errors.AsType[blocked](err)
		isRemote := isTaken(err)
		if !isLocal && !isRemote {
			return err
		}
		if attempts == 0 {
			blockedSince = time.Now()
		}
		if !waits && !l.mayBeClosing(err, blockedSince) {
			return syscall.EAGAIN
		}
		pause := releaseGrace / 3
		if waits {
			if want.IsFlock && isConversion { // or two such calls would wait for each other
				isConversion = false
				_ = l.change(n, want.removeFrom) // the next attempt reports a loss
			}
			stopWaiting()
			if isLocal && !want.IsFlock {
				var isDeadlock bool
				stopWaiting, isDeadlock = l.locks.beginWait(want.Owner, local.by.Owner)
				if isDeadlock {
					return syscall.EDEADLK
				}
			}
			pause = lease.Pause(attempts)
		}
		if isRemote { // no change on this mount can free it
			changed = nil
		}
		if err := backoff.SleepOrWake(ctx, pause, changed); err != nil {
			return err
		}
	}
}

// converts reports whether l lies within a lock that its owner holds already.
func (l lock) converts(held lock) bool {
	return held.hasSameOwner(l) && held.Start <= l.Start && held.End >= l.End
}

// removeFrom returns what remains of locks when the owner of l releases its range.
func (l lock) removeFrom(locks []lock) []lock { return without(locks, l) }

// catchUpAfterTake brings the content of n up to date for a lock that was just taken. If that fails for a new lock, it
// releases the lock.
func (l locker) catchUpAfterTake(
	ctx context.Context, h *gofuse.InHeader, n *node, taken lock, epoch uint64, isConversion bool,
) (err error) {
	switch {
	case !isConversion:
		err = l.catchUpSince(ctx, n, epoch)
		if err != nil {
			_ = l.change(n, taken.removeFrom) // the first error matters
		}
	case kernel.IsResent(h): // the previous process may have taken the lock, and stopped while it was catching up
		_, err = l.catchUp(ctx, n)
		l.dropPages(n)
	}
	return err
}

// mayBeClosing reports whether the holder of a conflicting lock may have closed its file; see releaseGrace.
func (l locker) mayBeClosing(conflict error, blockedSince time.Time) bool {
	if time.Since(blockedSince) >= releaseGrace {
		return false
	}
	local, isLocal := errors.AsType[blocked](conflict)
	isStillOpen := isLocal && l.hasOpen(local.by.Process, l.nodes.get(local.by.Node))
	return !isStillOpen
}

// take tries once to add want to the locks of n. It returns the epoch of the lease.
func (l locker) take(ctx context.Context, n *node, want lock) (epoch uint64, _ error) {
	n.locking.Lock()
	defer n.locking.Unlock()
	held, name, isLost := l.locks.of(n)
	name = cmp.Or(name, lockName(l.nodes.state(n)))
	count, _ := l.locks.status()
	switch {
	case isLost:
		return 0, errLostLease
	case count >= maxLocks || !l.cfg.Memory.Fits(slotBytes):
		return 0, syscall.ENOLCK
	}
	err := l.leases.With(ctx, name, func(shared *lease.Lease) (err error) {
		others := l.locks.beside(n, name)
		for _, other := range slices.Concat(held, others) {
			if other.blocks(want) {
				return blocked{other}
			}
		}
		rest := without(held, want)
		if !isPrivate(name) {
			shared.NoteUse()
			err = shared.Hold(ctx, rangesOf(rest, others, []lock{want}))
		}
		if isLeaseRefused(err) && !want.Exclusive { // a reader need not have permission to write
			want.Unlisted = true
			err = shared.Check(ctx, want.Range)
		}
		if err != nil {
			return err
		}
		epoch = shared.Epoch()
		l.locks.set(n, name, append(rest, want))
		if ctx.Err() != nil { // the caller may have closed the file already
			l.locks.set(n, name, held)
			_ = shared.Reduce(l.ctx, rangesOf(held, others))
		}
		return ctx.Err()
	})
	return epoch, asConflict(err)
}

// asConflict converts the loss of a lease.
func asConflict(err error) error {
	if errors.Is(err, lease.ErrLost) {
		return errLostLease
	}
	return err
}

// givesUpExclusive reports whether after lacks an exclusive lock of before.
func givesUpExclusive(before, after []lock) bool {
	return slices.ContainsFunc(before, func(l lock) bool { return l.Exclusive && !slices.Contains(after, l) })
}

// unlock applies release to the locks of n. As on NFS, it first stores what was written under an exclusive lock.
func (l locker) unlock(h *gofuse.InHeader, n *node, release func([]lock) []lock) (err error) {
	held, _, _ := l.locks.of(n)
	if givesUpExclusive(held, release(held)) {
		err = l.publish(h, n)
	}
	return cmp.Or(err, l.change(n, release))
}

// publish stores the changes of n for the next holder of its lock. An empty lock file can wait for its close.
func (l locker) publish(h *gofuse.InHeader, n *node) error {
	s := l.nodes.state(n)
	if !s.unsaved() || s.Size+s.StoredSize == 0 || !s.Writing {
		return nil
	}
	return l.syncNode(h, n)
}

// change replaces the locks of n with some of them. It takes effect even if the origin fails, and returns only the
// error of a lost lock.
func (c *core) change(n *node, release func([]lock) []lock) error {
	changesNothing := func(held []lock) bool { return slices.Equal(held, release(slices.Clone(held))) }
	if held, _, _ := c.locks.of(n); changesNothing(held) {
		return nil
	}
	n.locking.Lock()
	defer n.locking.Unlock()
	held, name, isLost := c.locks.of(n)
	if changesNothing(held) {
		return nil
	}
	rest := release(held)
	err := c.leases.With(c.ctx, name, func(shared *lease.Lease) error {
		c.locks.set(n, name, rest)
		if len(rest) == 0 { // a program without a lock can change the file while the lease stays
			n.lockEpoch.Store(0)
		}
		shared.NoteUse()
		return c.reduce(shared, name, rest, n, isLost)
	})
	if isLost || errors.Is(err, lease.ErrLost) {
		return errLostLease
	}
	return nil
}

// reduce leaves in the lease of a name only the locks of n that remain, and those of the other nodes.
func (c *core) reduce(shared *lease.Lease, name string, remaining []lock, n *node, isLost bool) error {
	if isPrivate(name) || isLost {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.ctx, releaseTimeout) // the lease table repeats it
	defer cancel()
	return shared.Reduce(ctx, rangesOf(remaining, c.locks.beside(n, name)))
}

// GetLk returns a lock that would block the given one. A lock of another node has no process ID.
func (l locker) GetLk(_ <-chan struct{}, in *gofuse.LkIn, out *gofuse.LkOut) gofuse.Status {
	n := l.nodes.get(in.NodeId)
	s := l.nodes.state(n)
	want := lockOf(in)
	name := lockName(s)
	report := func(r lease.Range, process uint32) gofuse.Status {
		out.Lk = gofuse.FileLock{Start: r.Start, End: r.End, Typ: syscall.F_RDLCK, Pid: process}
		if r.Exclusive {
			out.Lk.Typ = syscall.F_WRLCK
		}
		return gofuse.OK
	}
	for _, other := range l.locks.beside(nil, name) {
		if other.blocks(want) {
			return report(other.Range, other.Process)
		}
	}
	out.Lk = gofuse.FileLock{Typ: syscall.F_UNLCK}
	if isPrivate(name) {
		return gofuse.OK
	}
	err := l.checkLease(l.cfg.Context(&in.InHeader), name, want.Range)
	if conflict, ok := errors.AsType[*lease.Conflict](err); ok {
		return report(conflict.Range, 0)
	}
	return l.cfg.Status(err, "lock", s.key)
}

// unlockOnClose releases the fcntl locks of the process that has closed a descriptor. If the process goes on writing
// through another, its changes so far are stored first.
func (l locker) unlockOnClose(in *gofuse.FlushIn, n *node) error {
	if held, _, _ := l.locks.of(n); len(held) == 0 {
		return nil
	}
	release := func(locks []lock) []lock {
		return without(locks, lock{Owner: in.LockOwner, Range: lease.Whole})
	}
	id, err := process.ID(in.Pid)
	if err == nil && l.nodes.isWrittenBy(n, id) {
		return l.unlock(&in.InHeader, n, release)
	}
	return l.change(n, release)
}

// A lockOwner identifies the fcntl locks of one process on one file.
type lockOwner struct {
	node    *node
	owner   uint64 // the kernel soon gives it to another process
	process uint32
}

// unlockAtExit releases the fcntl locks of a thread's process when that ends. The close of a read-only descriptor sends
// no FLUSH, which would block during a restart of the daemon, and a child can keep the handle from being released.
func (l locker) unlockAtExit(thread uint32, key lockOwner) {
	if _, isWatched := l.exitWatches.Load(key); isWatched || !process.IsLockingAsProcess(thread) {
		return
	}
	exit, err := process.WatchExit(thread)
	if err != nil { // the locks then end with the handle
		return
	}
	l.exitWatches.Store(key, nil)
	isOwn := func(own lock) bool { return !own.IsFlock && own.Owner == key.owner && own.Process == key.process }
	release := func(locks []lock) []lock { return slices.DeleteFunc(locks, isOwn) }
	isHeld := func() bool {
		held, _, _ := l.locks.of(key.node)
		return slices.ContainsFunc(held, isOwn)
	}
	l.cfg.Descriptors.Force(1)
	l.background.Go(func() {
		defer l.cfg.Descriptors.Release(1)
		defer exit.Close()
		for backoff.Sleep(l.ctx, releaseGrace/3) == nil {
			if exit.HasHappened() {
				_ = l.change(key.node, release) // no caller sees it
			}
			l.exitWatches.Delete(key) // first, so that a lock that comes after the check starts a new watch
			if !isHeld() {
				return
			}
			if _, isWatched := l.exitWatches.LoadOrStore(key, nil); isWatched {
				return
			}
		}
	})
}

// unlockHandle releases the locks that were taken through a handle that no process holds any more. It first waits for
// a close that is going on in the background, so that the next holder finds its data.
func (l locker) unlockHandle(n *node, handle uint64) {
	isOwn := func(own lock) bool { return own.Handle == handle }
	held, _, _ := l.locks.of(n)
	for slices.ContainsFunc(held, isOwn) && l.nodes.isWrittenBy(n, 0) && l.nodes.state(n).unsaved() {
		if backoff.Sleep(l.ctx, killPoll) != nil {
			return // the next daemon repeats the request
		}
	}
	_ = l.change(n, func(locks []lock) []lock { return slices.DeleteFunc(locks, isOwn) }) // no caller sees it
}

// followNames moves the locks of the files that have been renamed or unlinked. The caller must hold no other lock.
func (c *core) followNames() {
	nodes := c.locks.lockedNodes()
	for _, wantUnlinked := range []bool{true, false} { // a replaced file makes room first
		for _, n := range nodes {
			if c.nodes.state(n).isUnlinked() == wantUnlinked {
				c.followName(n)
			}
		}
	}
}

func (c *core) followName(n *node) {
	if _, name, _ := c.locks.of(n); name == lockName(c.nodes.state(n)) {
		return
	}
	n.locking.Lock()
	defer n.locking.Unlock()
	held, from, wasLost := c.locks.of(n)
	to := lockName(c.nodes.state(n))
	if len(held) == 0 || from == to {
		return
	}
	_ = c.leases.With(c.ctx, to, func(shared *lease.Lease) error { // fails only if the mount is stopping
		needsLease := !isPrivate(to) && !wasLost
		if needsLease && shared.Hold(c.ctx, rangesOf(held, c.locks.beside(n, to))) != nil {
			c.locks.lose(n)
		}
		c.locks.set(n, to, held)
		return nil
	})
	_ = c.leases.With(c.ctx, from, func(shared *lease.Lease) error { // a rename of its directory has deleted it
		return c.reduce(shared, from, nil, n, wasLost)
	})
}
