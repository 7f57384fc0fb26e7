package writable

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/shardwell/shardwell/fuse/writable/lease"
	"github.com/shardwell/shardwell/objstore"
)

// A lock is a lock of flock(2) or fcntl(2). Its layout is part of handover.LayoutVersion.
type lock struct {
	Node, Handle uint64
	Owner        uint64 // chosen by the kernel: a process, or an open file
	Process      uint32
	IsFlock      bool
	// Unlisted is set for a shared lock whose lease the origin has refused. Other mounts do not see it.
	Unlisted bool
	lease.Range
}

func (l lock) hasSameOwner(other lock) bool {
	return l.Owner == other.Owner && l.IsFlock == other.IsFlock
}

// blocks reports whether l keeps other from being taken on the same mount. As on a local disk, the two kinds of locks
// ignore each other there.
func (l lock) blocks(other lock) bool {
	return l.IsFlock == other.IsFlock && l.Owner != other.Owner && l.Conflicts(other.Range)
}

// without returns locks without the bytes of removed that have the same owner.
func without(locks []lock, removed lock) (rest []lock) {
	for _, l := range locks {
		if !l.hasSameOwner(removed) || !l.Overlaps(removed.Range) {
			rest = append(rest, l)
			continue
		}
		if l.Start < removed.Start {
			before := l
			before.End = removed.Start - 1
			rest = append(rest, before)
		}
		if l.End > removed.End {
			after := l
			after.Start = removed.End + 1
			rest = append(rest, after)
		}
	}
	return rest
}

// privateLockPrefix starts the lock name of a file that other mounts cannot reach.
const privateLockPrefix = "\x00"

// lockName returns the key of the lease for the locks of a file. A version from another mount gets a new node, but is
// the same file to a program, so locks belong to the name.
func lockName(s state) string {
	if s.isUnlinked() {
		return fmt.Sprint(privateLockPrefix, s.ID)
	}
	return objstore.TransientKey(s.key, objstore.ForLocks)
}

func isPrivate(name string) bool { return strings.HasPrefix(name, privateLockPrefix) }

// lockedFile has the locks of one node.
type lockedFile struct {
	name   string
	slots  map[lock]int64
	isLost bool // the locks could not follow a rename
}

// A lockTable has the locks of a mount, and mirrors them in the handover state. Changing the locks of a node requires
// node.locking and the lease of their name.
type lockTable struct {
	nodes *table

	mu      sync.Mutex
	byNode  map[*node]*lockedFile
	count   int
	waits   map[*waiter]bool // for the locks of fcntl
	changed chan struct{}    // closed by the next change
}

func newLockTable(nodes *table) *lockTable {
	return &lockTable{
		nodes: nodes, byNode: make(map[*node]*lockedFile), waits: make(map[*waiter]bool), changed: make(chan struct{}),
	}
}

// of returns the locks of n, and their name if there are any.
func (t *lockTable) of(n *node) (locks []lock, name string, isLost bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.byNode[n]
	if f == nil {
		return nil, "", false
	}
	return slices.Collect(maps.Keys(f.slots)), f.name, f.isLost
}

// beside returns the locks of the other nodes with a name.
func (t *lockTable) beside(n *node, name string) (locks []lock) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for other, f := range t.byNode {
		if other != n && f.name == name && !f.isLost {
			locks = slices.AppendSeq(locks, maps.Keys(f.slots))
		}
	}
	return locks
}

// rangesOf returns what other mounts must know of some locks.
func rangesOf(locks ...[]lock) (ranges []lease.Range) {
	for _, l := range slices.Concat(locks...) {
		if !l.Unlisted {
			ranges = append(ranges, l.Range)
		}
	}
	return lease.Sorted(ranges)
}

// set replaces the locks of n. It saves the new ones before it drops the old, so a crash leaves none out.
func (t *lockTable) set(n *node, name string, locks []lock) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.byNode[n]
	if f == nil {
		f = new(lockedFile)
		t.byNode[n] = f
	}
	old := f.slots
	t.count -= len(old)
	f.name = name
	f.slots = make(map[lock]int64, len(locks))
	for _, l := range locks {
		slot, isSaved := old[l]
		if !isSaved {
			slot = t.nodes.saveLock(l)
		}
		f.slots[l] = slot
		delete(old, l)
	}
	for _, slot := range old {
		t.nodes.freeExtra(slot)
	}
	t.count += len(f.slots)
	if len(locks) == 0 {
		delete(t.byNode, n)
	}
	clear(t.waits) // each waiter now looks again
	close(t.changed)
	t.changed = make(chan struct{})
}

// A waiter is the owner of a lock that waits for another owner.
type waiter struct{ owner, holder uint64 }

// beginWait records that owner waits for holder, until end is called or any lock changes. It reports a deadlock if
// holder waits for owner, perhaps by way of others.
func (t *lockTable) beginWait(owner, holder uint64) (end func(), isDeadlock bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	awaited := make(map[uint64]uint64, len(t.waits))
	for w := range t.waits {
		awaited[w.owner] = w.holder
	}
	last := holder
	for range awaited {
		if next, ok := awaited[last]; ok && last != owner {
			last = next
		}
	}
	w := &waiter{owner, holder}
	t.waits[w] = true
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.waits, w)
	}, last == owner
}

func (t *lockTable) markLost(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range t.byNode {
		f.isLost = f.isLost || f.name == name
	}
}

func (t *lockTable) lose(n *node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byNode[n].isLost = true
}

// status returns the number of locks, and a channel that the next change closes.
func (t *lockTable) status() (count int, changed <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.count, t.changed
}

func (t *lockTable) lockedNodes() []*node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.byNode))
}

// doubtful returns the files whose locks may have been lost.
func (t *lockTable) doubtful(leases *lease.Table) (uses []leaseUse) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for n, f := range t.byNode {
		if f.isLost || (!isPrivate(f.name) && leases.Doubts(f.name)) {
			use := leaseUse{node: n, key: f.name, isLost: f.isLost}
			for l := range f.slots {
				use.isExclusive = use.isExclusive || l.Exclusive
			}
			uses = append(uses, use)
		}
	}
	return uses
}

// restoreLocks sets c.locks to the locks of the previous process, and returns the ranges that their leases need.
func (c *core) restoreLocks() map[string][]lease.Range {
	c.locks = newLockTable(c.nodes)
	needed := make(map[string][]lease.Range)
	for slot, l := range c.nodes.savedLocks {
		n := c.nodes.get(l.Node)
		if n == nil {
			c.nodes.freeExtra(slot)
			continue
		}
		f := c.locks.byNode[n]
		if f == nil {
			f = &lockedFile{name: lockName(n.state), slots: make(map[lock]int64)}
			c.locks.byNode[n] = f
		}
		f.slots[l] = slot
		c.locks.count++
		if !isPrivate(f.name) {
			needed[f.name] = lease.Sorted(append(needed[f.name], rangesOf([]lock{l})...))
		}
	}
	c.nodes.savedLocks = nil
	return needed
}
