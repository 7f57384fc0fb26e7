package warm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const mebibyte = 1 << 20

// compareShortfalls sorts the worst first.
func compareShortfalls(a, b *warmpb.Shortfall) int {
	return cmp.Or(
		cmp.Compare(b.NeedBytes-b.AvailableBytes, a.NeedBytes-a.AvailableBytes),
		cmp.Compare(b.NeedInodes-b.AvailableInodes, a.NeedInodes-a.AvailableInodes),
		cmp.Compare(a.Node, b.Node))
}

// shortfalls returns the members that lack space, worst first. It skips members that do not
// respond; the final verification reports their shares.
func (p *inventory) shortfalls(ctx context.Context, a assignment) ([]*warmpb.Shortfall, error) {
	short, _, err := p.assessSpace(ctx, a)
	return short, err
}

// assessSpace is like shortfalls. For a pin, it also reports whether a member may need the space of deleted files.
func (p *inventory) assessSpace(ctx context.Context, a assignment) (short []*warmpb.Shortfall, tight bool, _ error) {
	// A dataset that was just unmounted is protected for a few more seconds.
	for retry := p.registry.Releasing(); ; retry = false {
		available := p.cfg.Pull.Rooms(ctx, slices.Collect(maps.Keys(a)), p.datasets)
		crowded := p.crowded(a, available)
		missing := p.missingParts(ctx, crowded)
		short = nil
		tight = false
		for id := range crowded {
			rooms := available[id]
			all := p.needs(a[id], rooms)
			needs := p.needs(missing[id], rooms)
			for i := range rooms { // only missing data needs room, however much the rest has taken
				rooms[i].Free = rooms[i].Free.Minus(all[i].Minus(needs[i]))
				tight = tight || (needs[i] != disk.Amount{} && !rooms[i].Spare.Covers(needs[i]))
			}
			if s := shortfallOf(p.names.of(id), rooms, needs); s != nil {
				if p.forTenant() {
					s.Occupants = nil // the names of other tenants' datasets
				}
				short = append(short, s)
			}
		}
		if len(short) == 0 || !retry || backoff.Sleep(ctx, dataset.ReleaseDelay) != nil {
			slices.SortFunc(short, compareShortfalls)
			return short, tight, ctx.Err()
		}
	}
}

// crowded returns the shares that would not fit if nothing of them were cached.
func (p *inventory) crowded(a assignment, available map[string][]dataset.Room) assignment {
	crowded := make(assignment)
	fullCopies := make(map[roomKind]disk.Amount)
	for id, rooms := range available {
		rooms = slices.Clone(rooms)
		for i := 0; i < len(rooms) && p.pinFor() > 0; i++ {
			rooms[i].Free = rooms[i].Spare // a pin also protects the deleted files of its datasets
		}
		fits := p.target.EveryNode && p.fullCopyFits(a[id], rooms, fullCopies)
		if !fits && shortfallOf(id, rooms, p.needs(a[id], rooms)) != nil {
			crowded[id] = a[id]
		}
	}
	return crowded
}

// missingParts returns the parts of a that the members lack. It includes all extra copies that no rule asks for yet. A
// member may have those only in its relay reserve, which they must leave.
func (p *inventory) missingParts(ctx context.Context, a assignment) assignment {
	missing := make(assignment)
	toCheck := make(assignment)
	for id, s := range a {
		if p.addsCopies(id) {
			missing[id] = s
		} else {
			toCheck[id] = s
		}
	}
	d := dispatcher{
		inventory: p,
		request:   pull.Request{Op: pull.Check},
		onBytes:   func(string, int64, int64) {},
		onFailure: func(o outcome) { missing.add(o.member, o.part, 0) },
	}
	_ = d.run(ctx, toCheck) // the caller reports the end of ctx
	return missing
}

// addsCopies reports whether the target may ask a member for copies that the current rules do not.
func (p *inventory) addsCopies(id string) bool {
	m := p.ring.Member(id)
	return m == nil || slices.ContainsFunc(p.datasets, func(ds evict.Dataset) bool {
		first := chunk.Object{Origin: ds.Origin, Bucket: ds.Bucket, Key: ds.Prefix}
		if p.target.EveryNode {
			return !p.cfg.Policy.HasFullCopy(id, m.Zone, first)
		}
		return p.replicas() > p.cfg.Policy.ReplicasIn(m.Zone, first)
	})
}

// A roomKind holds what the footprint of an object depends on.
type roomKind struct {
	allocation disk.Allocation
	inMemory   bool
}

// fullCopyFits reports whether each of the rooms could by itself hold all, the share that every member stores. known
// caches the size of that share by kind of room, which saves a pass over the objects for each member.
func (p *inventory) fullCopyFits(all share, rooms []dataset.Room, known map[roomKind]disk.Amount) bool {
	for _, room := range rooms {
		kind := roomKind{room.Allocation, room.InMemory}
		if _, ok := known[kind]; !ok {
			known[kind] = p.needs(all, []dataset.Room{room})[0]
		}
		if !room.Free.Covers(known[kind]) {
			return false
		}
	}
	return true
}

// needs returns the space that a member's share takes in each of its rooms.
func (p *inventory) needs(s share, rooms []dataset.Room) []disk.Amount {
	seeds := make([]uint64, len(rooms))
	for i, room := range rooms {
		seeds[i] = room.Seed
	}
	needs := make([]disk.Amount, len(rooms))
	for parts := s.parts; len(parts) > 0; {
		index := parts[0].object
		obj := p.objects.at(int(index))
		var bytes int64
		for len(parts) > 0 && parts[0].object == index {
			bytes += p.sizeOf(obj, parts[0].chunk)
			parts = parts[1:]
		}
		i := 0
		if len(rooms) > 1 {
			i = disk.Pick(seeds, obj.ID())
		}
		needs[i] = needs[i].Plus(rooms[i].Footprint(p.layout.Geometry, obj, bytes))
		needs[i].Bytes = min(needs[i].Bytes, disk.MaxBytes)
	}
	for i, room := range rooms {
		needs[i] = room.Allocation.WithSubdirectories(needs[i])
	}
	return needs
}

// shortfallOf returns the worst shortfall among a node's rooms, or nil.
func shortfallOf(node string, rooms []dataset.Room, needs []disk.Amount) *warmpb.Shortfall {
	var short []*warmpb.Shortfall
	fitsWithForce := true
	for i, need := range needs {
		free := disk.Amount{Bytes: max(0, rooms[i].Free.Bytes), Inodes: max(0, rooms[i].Free.Inodes)}
		if free.Covers(need) {
			continue
		}
		s := &warmpb.Shortfall{Node: node, NeedBytes: need.Bytes, AvailableBytes: free.Bytes}
		fitsWithForce = fitsWithForce && rooms[i].Free.Plus(rooms[i].Mounted).Covers(need)
		for _, o := range rooms[i].Occupants {
			s.Occupants = append(s.Occupants, fmt.Sprintf("%s (%.1f MiB)", o.URI, float64(o.Bytes)/mebibyte))
		}
		if need.Inodes > free.Inodes {
			s.NeedInodes = need.Inodes
			s.AvailableInodes = free.Inodes
		}
		short = append(short, s)
	}
	if len(short) == 0 {
		return nil
	}
	worst := slices.MinFunc(short, compareShortfalls)
	worst.FitsWithForce = fitsWithForce
	return worst
}

// fitWithForce reports whether evicting mounted data would end all the shortfalls.
func fitWithForce(short []*warmpb.Shortfall) bool {
	return !slices.ContainsFunc(short, func(s *warmpb.Shortfall) bool { return !s.FitsWithForce })
}

func describeShortfall(s *warmpb.Shortfall) string {
	if s.NeedBytes <= s.AvailableBytes {
		return fmt.Sprintf("%s needs %d inodes and has %d", s.Node, s.NeedInodes, s.AvailableInodes)
	}
	if s.AvailableBytes == 0 && len(s.Occupants) == 0 { // objects do not move to the node's other disks
		return fmt.Sprintf("%s needs %.1f MiB, but its cache is full or one of its disks has failed",
			s.Node, float64(s.NeedBytes)/mebibyte)
	}
	return fmt.Sprintf("%s needs %.1f MiB and has %.1f MiB",
		s.Node, float64(s.NeedBytes)/mebibyte, float64(s.AvailableBytes)/mebibyte)
}

// checkSpace returns a tenant's error that names the worst shortfalls, unless the shares fit. Data that is within a
// guaranteed limit may take the space of mounted data.
func (p *pass) checkSpace(ctx context.Context, a assignment, isGuaranteed bool) error {
	short, err := p.shortfalls(ctx, a)
	if err != nil {
		return err
	}
	if !fitWithForce(short) {
		return noSpaceError(short)
	}
	p.evictsMounted = p.target.Force || isGuaranteed
	if len(short) > 0 && !p.evictsMounted {
		return fmt.Errorf("%w: a pin within its limit makes room, and so does root's `shardwell warm --force DIR`",
			noSpaceError(short))
	}
	return nil
}

// ExplainShortfalls returns an administrator's error for at least one shortfall, with advice.
func ExplainShortfalls(short []*warmpb.Shortfall) error {
	if fitWithForce(short) {
		return fmt.Errorf("%w: select less or use --force, which evicts the least recently read data",
			noSpaceError(short))
	}
	return fmt.Errorf("%w: select less or use --force, which caches only what fits", noSpaceError(short))
}

func noSpaceError(short []*warmpb.Shortfall) error {
	var nodes []string
	for _, s := range short[:min(len(short), 3)] {
		nodes = append(nodes, describeShortfall(s))
	}
	if more := len(short) - len(nodes); more > 0 {
		nodes = append(nodes, fmt.Sprintf("and %d more", more))
	}
	text := fmt.Sprintf("the data does not fit (%s)", strings.Join(nodes, "; "))
	if worst := short[0]; len(worst.Occupants) > 0 {
		text += fmt.Sprintf(" beside %s on %s", strings.Join(worst.Occupants, ", "), worst.Node)
	}
	return phaseError{PhaseNoSpace, errors.New(text)}
}

// addCopies returns total plus what copies of obj count against a pin or a tenant's limit. The result
// stops at [disk.MaxBytes].
func (p *inventory) addCopies(total int64, obj chunk.Object, copies int64) int64 {
	bytes := disk.QuotaBytes(p.layout.Geometry, obj, obj.Size)
	return total + min(bytes, (disk.MaxBytes-total)/max(1, copies))*copies
}
