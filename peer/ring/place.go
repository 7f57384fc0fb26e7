package ring

import (
	"slices"
	"strconv"
	"sync"

	"github.com/buraksezer/consistent"
	"github.com/cespare/xxhash/v2"
)

const (
	partitionBits  = 16
	partitionShift = 64 - partitionBits

	// replicationFactor is the number of ring positions of a virtual member. More positions move less
	// data on a membership change, but the time of consistent.New grows with their number.
	replicationFactor = 20

	// smallRing and virtualPerChange decide between updating a ring and building a new one. With up to smallRing
	// virtual members, consistent.New takes about as long as one Add or Remove. Every 20 to 50 further members add the
	// time of one more.
	smallRing        = 200
	virtualPerChange = 32
)

// A virtualMember is a member of the library's ring. A [Member] has one for each unit of its weight.
type virtualMember struct {
	name string
	id   string // of the Member
}

func (v virtualMember) String() string { return v.name }

// virtualMembers returns the virtual members of m.
func virtualMembers(m Member) []virtualMember {
	list := make([]virtualMember, m.Weight)
	for i := range list {
		list[i] = virtualMember{name: strconv.Itoa(i) + "/" + m.ID, id: m.ID}
	}
	return list
}

// A hasher implements consistent.Hasher.
type hasher struct{}

func (hasher) Sum64(data []byte) uint64 { return xxhash.Sum64(data) }

// A placement maps partitions to members, which it identifies by index. It is immutable and is
// shared by tables that have the same owners and weights.
type placement struct {
	ids    []string
	weight []int
	owner  []uint16 // by partition; empty without members
	load   []int    // number of partitions per member
}

func (p *placement) equal(q *placement) bool {
	return slices.Equal(p.ids, q.ids) && slices.Equal(p.weight, q.weight)
}

// An assigner holds the library's ring, which is mutable, for all tables that derive from one another.
// The library redistributes all partitions after each change, so the result depends only on the
// current members. It is safe for concurrent use.
type assigner struct {
	mu   sync.Mutex
	ring *consistent.Consistent // nil until first use
}

// place returns the placement for members, which are sorted by ID. It returns old, which may be
// nil, if that is equivalent.
func (a *assigner) place(old *placement, members []Member) *placement {
	p := &placement{load: make([]int, len(members))}
	index := make(map[string]uint16, len(members))
	for i, m := range members {
		p.ids = append(p.ids, m.ID)
		p.weight = append(p.weight, m.Weight)
		index[m.ID] = uint16(i)
	}
	if old != nil && old.equal(p) {
		return old
	}
	if len(members) == 0 {
		return p
	}
	p.owner = make([]uint16, Partitions)
	if len(members) == 1 { // the first table of every node
		p.load[0] = Partitions
		return p
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	a.setMembers(members)
	for part := range p.owner {
		owner := index[a.ring.GetPartitionOwner(part).(virtualMember).id]
		p.owner[part] = owner
		p.load[owner]++
	}
	return p
}

// setMembers makes the ring contain exactly the virtual members of members. The caller holds a.mu.
func (a *assigner) setMembers(members []Member) {
	var wanted []consistent.Member
	for _, m := range members {
		for _, v := range virtualMembers(m) {
			wanted = append(wanted, v)
		}
	}
	if a.ring != nil {
		present := a.ring.GetMembers()
		added := subtract(wanted, present)
		removed := subtract(present, wanted)
		if len(added)+len(removed) <= max(1, (len(wanted)-smallRing)/virtualPerChange) {
			for _, v := range added {
				a.ring.Add(v)
			}
			for _, v := range removed {
				a.ring.Remove(v.String())
			}
			return
		}
	}
	a.ring = consistent.New(wanted, consistent.Config{
		Hasher:            hasher{},
		PartitionCount:    Partitions,
		ReplicationFactor: replicationFactor,
		Load:              LoadBound,
	})
}

// subtract returns the members of a that are not in b.
func subtract(a, b []consistent.Member) []consistent.Member {
	inB := make(map[consistent.Member]bool, len(b))
	for _, m := range b {
		inB[m] = true
	}
	return slices.DeleteFunc(slices.Clone(a), func(m consistent.Member) bool { return inB[m] })
}
