package rebalance

import (
	"slices"
	"sync"

	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/peer/ring"
)

const (
	// maxTables bounds the tables in a scope. Each takes about a megabyte, and a lookup for every cached object.
	maxTables = 8
	// A member whose share of the ring exceeds maxSampledShare assumes that every change affects its replicas. That is
	// nearly always true, and sampling its keys would take longer than listing its files.
	maxSampledShare = 1.0 / 256
)

// A scope selects the keys whose chunks a node offers to their holders.
type scope struct {
	// since has earlier tables, oldest first. A key is selected if the node held it in one of them and its
	// holders have changed. Chunks that the node cached only as a reader are therefore not offered.
	since []*ring.Table
	// audit also selects every key that the node holds now.
	audit bool
}

// selects reports whether the member self should offer the chunks of key. now is the current table.
func (s scope) selects(now *ring.Table, self string, key ring.Key, replicas int) bool {
	if s.audit && slices.Contains(dataset.LiveHolders(now, key, replicas), self) {
		return true
	}
	return slices.ContainsFunc(s.since, func(before *ring.Table) bool {
		return reassigned(before, now, self, key, replicas)
	})
}

// plus returns the union of two scopes. If that has more than maxTables tables, plus keeps the newest ones and the
// oldest, under which most data was stored. It then sets audit to cover the replicas of the dropped tables.
func (s scope) plus(later scope) scope {
	sum := scope{since: slices.Concat(s.since, later.since), audit: s.audit || later.audit}
	if excess := len(sum.since) - maxTables; excess > 0 {
		sum.since = slices.Delete(sum.since, 1, 1+excess)
		sum.audit = true
	}
	return sum
}

// reassigned reports whether self held key before, and either no longer holds it or shares it with a new holder.
func reassigned(before, after *ring.Table, self string, key ring.Key, replicas int) bool {
	old := dataset.LiveHolders(before, key, replicas)
	if !slices.Contains(old, self) {
		return false
	}
	holders := dataset.LiveHolders(after, key, replicas)
	isNew := func(id string) bool { return !slices.Contains(old, id) }
	return !slices.Contains(holders, self) || slices.ContainsFunc(holders, isNew)
}

// affects reports whether any key may be reassigned. In a large cluster, most changes affect few members, and
// the others do not touch their disks.
func affects(before, after *ring.Table, self string, replicas int) bool {
	if !isOwner(before, self) {
		return false
	}
	if replicas > 1 && before.OwnedShare(self) > maxSampledShare {
		return true
	}
	for key := range dataset.MayHold(before, self, replicas) {
		if reassigned(before, after, self, key, replicas) {
			return true
		}
	}
	return false
}

// sameOwners reports whether two tables differ at most in members that own nothing.
func sameOwners(a, b *ring.Table) bool {
	owners := func(t *ring.Table) []ring.Member {
		return slices.DeleteFunc(t.Members(), func(m ring.Member) bool { return m.NoOwner })
	}
	return a == b || slices.Equal(owners(a), owners(b))
}

// A backlog holds the changes whose chunks the new holders have not confirmed. It has one consumer.
type backlog struct {
	wake chan struct{} // has a value if waiting has grown since the last take

	mu      sync.Mutex
	active  scope // taken and not finished
	waiting scope
}

func newBacklog() *backlog { return &backlog{wake: make(chan struct{}, 1)} }

func (b *backlog) add(s scope) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting = b.waiting.plus(s)
	select {
	case b.wake <- struct{}{}:
	default:
	}
}

// take returns the scope of the next pass. It includes the scope of the previous pass if that pass did not finish.
func (b *backlog) take() scope {
	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case <-b.wake:
	default:
	}
	b.active = b.active.plus(b.waiting)
	b.waiting = scope{}
	return b.active
}

// finish forgets the latest result of take.
func (b *backlog) finish() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.active = scope{}
}

// tables returns the earlier tables of all unfinished changes.
func (b *backlog) tables() []*ring.Table {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Concat(b.active.since, b.waiting.since)
}
