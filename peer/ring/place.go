package ring

import (
	"cmp"
	"encoding/binary"
	"slices"
	"sort"

	"github.com/buraksezer/consistent"
	"github.com/cespare/xxhash/v2"
)

const (
	partitionBits  = 16
	partitionShift = 64 - partitionBits

	// virtualPerMember is the number of virtual members for a member of average weight. The
	// relative standard deviation of its arc length is 1/sqrt(512), or 4.4%.
	virtualPerMember = 512
	// maxVirtual bounds the build time of clusters with more than 2,048 members.
	maxVirtual = 1 << 20
	// virtualPerCell is the average number of virtual members in one cell. The running time of
	// consistent.New is quadratic in it. It does not affect the result.
	virtualPerCell = 64
)

// A placement maps partitions to members, which it identifies by index. It is immutable and is
// shared by tables that have the same owners and weights.
type placement struct {
	ids    []string
	weight []int64
	width  int      // length of a row
	rows   []uint16 // for each partition, the owner and then its successors
	load   []int    // number of partitions per member
}

func (p *placement) row(part int) []uint16 { return p.rows[part*p.width : (part+1)*p.width] }

func (p *placement) equal(q *placement) bool {
	return slices.Equal(p.ids, q.ids) && slices.Equal(p.weight, q.weight)
}

// place returns the placement for members, which are sorted by ID. It returns old, which may be
// nil, if that is equivalent.
func place(old *placement, members []Member) *placement {
	p := &placement{width: min(1+Successors, len(members)), load: make([]int, len(members))}
	for _, m := range members {
		p.ids, p.weight = append(p.ids, m.ID), append(p.weight, m.Weight)
	}
	if old != nil && old.equal(p) {
		return old
	}
	p.rows = make([]uint16, Partitions*p.width)
	if len(members) == 1 {
		p.load[0] = Partitions
	} else if len(members) > 1 {
		p.assign()
	}
	return p
}

// assign fills in the rows. The library limits the load of virtual members only, so the bound per
// member is applied here: a partition whose owner is full goes to the next member on the ring.
func (p *placement) assign() {
	circle := p.virtualMembers()
	limit := p.apportion(LoadBound * Partitions)
	previous := -1
	for part, start := range locate(circle) {
		owner := start
		for p.load[circle[owner].member] >= limit[circle[owner].member] {
			owner = (owner + 1) % len(circle)
		}
		row := append(p.row(part)[:0], circle[owner].member)
		p.load[row[0]]++
		if start == previous && row[0] == p.row(part - 1)[0] {
			copy(p.row(part), p.row(part-1))
			continue
		}
		for i := start; len(row) < p.width; i = (i + 1) % len(circle) {
			if m := circle[i].member; !slices.Contains(row, m) {
				row = append(row, m)
			}
		}
		previous = start
	}
}

// apportion divides total among the members by weight, giving each at least one. Each member
// rounds at a different threshold, so a small change in total affects few members.
func (p *placement) apportion(total int) []int {
	var sum int64
	for _, w := range p.weight {
		sum += w
	}
	counts := make([]int, len(p.ids))
	for i, id := range p.ids {
		// The expression has no multiply-add, which some processors would round differently.
		scaled := int64(float64(p.weight[i]) / float64(sum) * float64(int64(total)<<16))
		counts[i] = max(1, int((scaled+int64(xxhash.Sum64String(id)>>48))>>16))
	}
	return counts
}

// A virtualMember is one position of a member on the ring.
type virtualMember struct {
	position uint64
	member   uint16
}

// virtualMembers returns the virtual members in ring order.
func (p *placement) virtualMembers() []virtualMember {
	total := min(virtualPerMember*len(p.ids), maxVirtual)
	circle := make([]virtualMember, 0, total+len(p.ids))
	for m, count := range p.apportion(total) {
		name := append(make([]byte, 4), p.ids[m]...)
		for i := range count {
			binary.LittleEndian.PutUint32(name, uint32(i))
			circle = append(circle, virtualMember{xxhash.Sum64(name), uint16(m)})
		}
	}
	slices.SortFunc(circle, func(a, b virtualMember) int {
		if a.position != b.position {
			return cmp.Compare(a.position, b.position)
		}
		return cmp.Compare(a.member, b.member)
	})
	return circle
}

// locate returns, for each partition, the index of the virtual member that package consistent
// assigns to it. It builds one library ring per cell, a run of consecutive partitions.
func locate(circle []virtualMember) []int {
	owners := make([]int, Partitions)
	cellSize := max(1, Partitions*virtualPerCell/len(circle))
	for first := 0; first < Partitions; first += cellSize {
		count := min(cellSize, Partitions-first)
		members := cellMembers(circle, first, count)
		// The library panics if it has more members than partitions, or if all members are full.
		padded := max(count, len(members))
		ring := consistent.New(members, consistent.Config{
			Hasher: cellHasher{}, PartitionCount: padded, ReplicationFactor: 1, Load: float64(padded),
		})
		for i := range count {
			owners[first+i] = ring.GetPartitionOwner(i).(*cellMember).index
		}
	}
	return owners
}

// cellMembers returns the virtual members from the cell's first partition up to the first one
// past its last partition. It returns at least two, which the library requires.
func cellMembers(circle []virtualMember, first, count int) []consistent.Member {
	base, last := uint64(first)<<partitionShift, uint64(count-1)<<partitionShift
	var members []consistent.Member
	for i := sort.Search(len(circle), func(i int) bool { return circle[i].position >= base }); ; i++ {
		index := i % len(circle)
		offset := circle[index].position - base
		name := string(binary.LittleEndian.AppendUint64(nil, offset))
		members = append(members, &cellMember{name, index})
		if offset >= last && len(members) >= 2 {
			return members
		}
	}
}

// A cellMember is a consistent.Member whose name encodes its offset from the start of the cell.
type cellMember struct {
	name  string
	index int
}

func (m *cellMember) String() string { return m.name }

// A cellHasher is a consistent.Hasher that returns offsets from the start of a cell. The library
// passes either an 8-byte partition number or a member name followed by a replica number.
type cellHasher struct{}

func (cellHasher) Sum64(b []byte) uint64 {
	if len(b) == 8 {
		return binary.LittleEndian.Uint64(b) << partitionShift
	}
	return binary.LittleEndian.Uint64(b)
}
