// Package ring assigns chunks and names to cluster members by consistent hashing.
//
// [Build] turns a member list into an immutable [Table]. The table depends only on the set of
// members, so nodes with the same view agree on every owner. Lookups neither block nor allocate.
// The package does no I/O; membership is left to peer/member.
//
// Keys fall into [Partitions]. Each member has virtual members in proportion to its weight, and
// github.com/buraksezer/consistent assigns partitions to them. The successors of a partition are
// the next distinct members on the ring, so the member that substitutes for a failed owner
// normally becomes the new owner. See docs/design/placement.md.
package ring

import (
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
)

const (
	// Partitions is the number of partitions of the key space. A table uses 10 bytes for each.
	Partitions = 1 << 16

	// MaxMembers limits the number of owners, which are indexed by uint16.
	MaxMembers = 50_000

	// MaxWeight limits a member's weight so that the total fits in an int64.
	MaxWeight = 1 << 44

	// MaxIDBytes limits the length of a member ID.
	MaxIDBytes = 64

	// LoadBound limits a member's partitions to this multiple of its weighted share, rounded up. A
	// tighter bound moves more partitions on a membership change.
	LoadBound = 1.25

	// Successors is the number of fallback members for each partition.
	Successors = 4
)

// State reports whether a member can serve requests.
type State uint8

const (
	// Alive members serve requests.
	Alive State = iota
	// Restarting members keep their partitions, which their successors serve meanwhile.
	Restarting
)

func (s State) String() string {
	if s == Restarting {
		return "restarting"
	}
	return "alive"
}

// A Member describes one node.
type Member struct {
	ID      string // 1 to MaxIDBytes bytes
	Zone    string // empty if unknown
	Rack    string // empty if unknown
	Weight  int64  // relative capacity, at most MaxWeight; 0 means 1
	NoOwner bool   // the member owns no partitions
	State   State
}

// A Table is the immutable placement for one set of members. Callers must not modify the members it
// returns.
type Table struct {
	place   *placement
	owners  []Member // sorted by ID and indexed by place
	readers []Member // NoOwner members, sorted by ID
	byID    map[string]*Member
}

// Build returns the table for members. It reuses the placement of prev, which may be nil, if owners
// and weights are unchanged. It returns an error if an ID is empty, too long or duplicated, or if a
// weight is out of range.
func Build(prev *Table, members []Member) (*Table, error) {
	sorted := slices.Clone(members)
	slices.SortFunc(sorted, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	t := &Table{byID: make(map[string]*Member, len(sorted))}
	for i := range sorted {
		m := &sorted[i]
		if m.Weight == 0 {
			m.Weight = 1
		}
		switch {
		case m.ID == "" || len(m.ID) > MaxIDBytes:
			return nil, fmt.Errorf("build ring: member id %q: must have 1 to %d bytes", m.ID, MaxIDBytes)
		case m.Weight < 0 || m.Weight > MaxWeight:
			return nil, fmt.Errorf("build ring: member %s: weight %d: must be between 1 and %d", m.ID, m.Weight, MaxWeight)
		case i > 0 && sorted[i-1].ID == m.ID:
			return nil, fmt.Errorf("build ring: member %s: duplicate ID", m.ID)
		}
		if m.NoOwner {
			t.readers = append(t.readers, *m)
		} else {
			t.owners = append(t.owners, *m)
		}
	}
	if len(t.owners) > MaxMembers {
		return nil, fmt.Errorf("build ring: %d owners exceed the limit of %d", len(t.owners), MaxMembers)
	}
	for _, list := range [][]Member{t.owners, t.readers} {
		for i := range list {
			t.byID[list[i].ID] = &list[i]
		}
	}
	var old *placement
	if prev != nil {
		old = prev.place
	}
	t.place = place(old, t.owners)
	return t, nil
}

// Owners appends the owner of k and up to [Successors] successors to buf, in failover order. The
// list includes [Restarting] members and is empty if the table has no owners.
func (t *Table) Owners(k Key, buf []*Member) []*Member {
	for _, m := range t.place.row(k.Partition()) {
		buf = append(buf, &t.owners[m])
	}
	return buf
}

// Owner returns the owner of k regardless of its state, or nil if the table has no owners.
func (t *Table) Owner(k Key) *Member {
	if len(t.owners) == 0 {
		return nil
	}
	return &t.owners[t.place.row(k.Partition())[0]]
}

// Acting returns the first [Alive] member among the owner and successors of k, or nil.
func (t *Table) Acting(k Key) *Member {
	for _, i := range t.place.row(k.Partition()) {
		if m := &t.owners[i]; m.State == Alive {
			return m
		}
	}
	return nil
}

// Member returns the member with the given ID, or nil.
func (t *Table) Member(id string) *Member { return t.byID[id] }

// Members returns the owners and then the other members, each sorted by ID.
func (t *Table) Members() []Member { return slices.Concat(t.owners, t.readers) }

// Len returns the number of members, including those that own nothing.
func (t *Table) Len() int { return len(t.owners) + len(t.readers) }

// OwnedShare returns the fraction of partitions that the member owns.
func (t *Table) OwnedShare(id string) float64 {
	i, ok := slices.BinarySearchFunc(t.owners, id, func(m Member, id string) int { return strings.Compare(m.ID, id) })
	if !ok {
		return 0
	}
	return float64(t.place.load[i]) / Partitions
}

// Fingerprint returns a hash of the owners and their weights. Nodes compare fingerprints to check
// that they agree on placement.
func (t *Table) Fingerprint() uint64 {
	h := fnv.New64a()
	for _, m := range t.owners {
		fmt.Fprintf(h, "%d:%s %d\n", len(m.ID), m.ID, m.Weight)
	}
	return h.Sum64()
}
