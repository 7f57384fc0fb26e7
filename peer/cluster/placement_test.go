package cluster

import (
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
)

// nodes returns members with the given numbers. A negative number yields a non-owner.
func nodes(numbers ...int) (all []member.Member) {
	for _, n := range numbers {
		m := member.Member{State: member.Alive, Weight: 1}
		if n < 0 {
			n, m.NoOwner = -n, true
		}
		m.ID = fmt.Sprintf("node-%d", n)
		all = append(all, m)
	}
	return all
}

func tableOf(t *testing.T, all []member.Member) *ring.Table {
	t.Helper()
	p := newPlacement("nobody", "", chunk.DefaultGeometry(), 1<<30, 0)
	if err := p.update(all); err != nil {
		t.Fatal(err)
	}
	return p.history.Current()
}

// keys returns keys spread over the ring.
func keys() (all []ring.Key) {
	for i := range 500 {
		all = append(all, ring.KeyOfName(fmt.Sprint(i)))
	}
	return all
}

// A joining node finds the previous owners in whatever order it discovers the members.
func TestJoinerFindsPreviousOwners(t *testing.T) {
	const self = 9
	for name, c := range map[string]struct {
		seen   [][]member.Member // successive updates, one second apart
		before []member.Member   // membership before the join
	}{
		"all at once":         {[][]member.Member{nodes(self), nodes(1, 2, 3, self)}, nodes(1, 2, 3)},
		"in batches":          {[][]member.Member{nodes(self), nodes(1, self), nodes(1, 2, self), nodes(1, 2, 3, 4, self)}, nodes(1, 2, 3, 4)},
		"with another joiner": {[][]member.Member{nodes(self), nodes(1, 2, 3, self), nodes(1, 2, 3, 4, self)}, nodes(1, 2, 3)},
		"beside a reader":     {[][]member.Member{nodes(self), nodes(1, 2, -3, self)}, nodes(1, 2)},
		"nobody owned":        {[][]member.Member{nodes(self), nodes(-1, -2, self)}, nil},
		"owns nothing":        {[][]member.Member{nodes(-self), nodes(1, 2, -self)}, nil},
		"stays alone":         {[][]member.Member{nodes(self), nodes(self)}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPlacement("node-9", "", chunk.DefaultGeometry(), 1<<30, time.Nanosecond)
				start := time.Now()
				for _, all := range c.seen {
					for i, m := range all {
						joined := start
						if slices.ContainsFunc(c.before, func(old member.Member) bool { return old.ID == m.ID }) {
							joined = start.Add(-time.Hour)
						}
						all[i].FirstJoined = joined.UnixNano()
						all[i].Started = joined.UnixNano()
					}
					if err := p.update(all); err != nil {
						t.Fatal(err)
					}
					time.Sleep(time.Second) // exceeds the grace period
				}
				if got, want := p.history.Current().Fingerprint(), tableOf(t, c.seen[len(c.seen)-1]).Fingerprint(); got != want {
					t.Error("current table does not match the membership")
				}
				before := tableOf(t, c.before)
				for _, k := range keys() {
					earlier := p.EarlierOwners(uint64(k), nil)
					owner := before.Owner(k)
					if owner == nil && len(earlier) > 0 {
						t.Fatalf("EarlierOwners = %v, want none", earlier)
					}
					if now := p.history.Current().Owner(k); owner != nil && now.ID == p.self && !slices.Contains(earlier, owner.ID) {
						t.Fatalf("EarlierOwners = %v, want %s included", earlier, owner.ID)
					}
				}
			})
		})
	}
}

// A node that joined after this one is not a previous owner.
func TestLateJoinersAreNew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlacement("node-1", "", chunk.DefaultGeometry(), 1<<30, time.Nanosecond)
		for _, all := range [][]member.Member{nodes(1), nodes(1, 2), nodes(1, 2, 3)} {
			if err := p.update(all); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
		}
		for _, k := range keys() {
			if earlier := p.EarlierOwners(uint64(k), nil); slices.Contains(earlier, "node-3") {
				t.Fatalf("EarlierOwners = %v, want node-3 excluded", earlier)
			}
		}
	})
}

func TestUnrelatedChangesKeepTheTable(t *testing.T) {
	p := newPlacement("node-1", "", chunk.DefaultGeometry(), 1<<30, 0)
	all := nodes(1, 2)
	var tables []*ring.Table
	for i := range 2 {
		all[1].CapacityBytes = int64(i)
		all[1].Datasets = member.NewDatasets([]uint32{uint32(i)})
		if err := p.update(all); err != nil {
			t.Fatal(err)
		}
		tables = append(tables, p.history.Current())
	}
	if tables[0] != tables[1] {
		t.Error("a change of capacity and datasets built a new table")
	}
}

func TestOwnsPartOf(t *testing.T) {
	g := chunk.DefaultGeometry()
	const stripeThreshold = 2 * chunk.DefaultChunkBytes
	all := nodes(1, 2, 3, 4, -5)
	away := nodes(1, 2, 3, 4, -5)
	away[0].State = member.Restarting
	notFirst := 0
	for _, members := range [][]member.Member{all, away} {
		table := tableOf(t, members)
		for _, m := range members {
			p := newPlacement(m.ID, "", g, stripeThreshold, 0)
			if err := p.update(members); err != nil {
				t.Fatal(err)
			}
			for i := range 200 {
				obj := chunk.Object{Origin: "o", Key: fmt.Sprint(i), Size: int64(i%5) * chunk.DefaultChunkBytes}
				want, first := false, false
				for c := range max(1, g.Chunks(obj.Size)) {
					acts := table.Acting(ring.KeyOf(obj.ID(), obj.Size, stripeThreshold, c)).ID == m.ID
					want, first = want || acts, first || (acts && c == 0)
				}
				if want && !first {
					notFirst++
				}
				if got := p.OwnsPartOf(obj, obj.ID()); got != want {
					t.Fatalf("%s: OwnsPartOf(object %d, %d bytes) = %v, want %v", m.ID, i, obj.Size, got, want)
				}
			}
		}
	}
	if notFirst == 0 {
		t.Error("no test case has a node that owns only later chunks")
	}
}

// A member's share follows its weight. Its capacity, which can change at any time, has no effect.
func TestPlacementFollowsWeights(t *testing.T) {
	all := []member.Member{
		{ID: "a", Weight: 4},
		{ID: "b", Weight: member.MaxWeight},
		{ID: "c", Weight: 8},
		{ID: "reader", Weight: 1, NoOwner: true},
	}
	table := tableOf(t, all)
	for id, want := range map[string]float64{"a": 1. / 7, "b": 4. / 7, "c": 2. / 7, "reader": 0} {
		if got := table.OwnedShare(id); math.Abs(got-want) > 0.2*want {
			t.Errorf("%s owns %.3f, want about %.3f", id, got, want)
		}
	}
	all[0].CapacityBytes = 1 << 40
	if tableOf(t, all).Fingerprint() != table.Fingerprint() {
		t.Error("a capacity changed the placement")
	}
}

// After a scale-down, all remaining nodes must still agree on one node that reads the origin.
func TestOwnersOutlastScaleDown(t *testing.T) {
	var all []member.Member
	for i := range 48 {
		all = append(all, nodes(i)...)
		if i >= 2 {
			all[i].State = member.Restarting
		}
	}
	p := newPlacement("node-0", "", chunk.DefaultGeometry(), 1<<30, 0)
	if err := p.update(all); err != nil {
		t.Fatal(err)
	}
	for _, k := range keys() {
		if owners := p.Owners(uint64(k), nil); len(owners) != 2 {
			t.Fatalf("Owners = %v, want both live members", owners)
		}
	}
}

// Successors count as earlier owners only shortly after a membership change.
func TestEarlierOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const grace = time.Minute
		g := chunk.Geometry{ChunkBytes: 1 << 20, BlockBytes: 128 << 10}
		p := newPlacement("m0", "", g, 1<<20, grace)
		var all []member.Member
		for i := range 5 {
			all = append(all, member.Member{ID: fmt.Sprintf("m%d", i), Weight: 1})
		}
		update := func() {
			t.Helper()
			if err := p.update(all); err != nil {
				t.Fatal(err)
			}
		}
		update()
		key := p.KeyOfName("x")
		for ; p.Owners(key, nil)[0] != "m0"; key += 1 << 40 {
		}
		all[0].State = member.Restarting
		update()
		acting := p.Owners(key, nil)
		if slices.Contains(acting, "m0") {
			t.Fatalf("Owners = %v while m0 restarts", acting)
		}
		all[0].State = member.Alive
		update()
		if got := p.EarlierOwners(key, nil); !slices.Contains(got, acting[0]) || slices.Contains(got, "m0") {
			t.Errorf("after the restart EarlierOwners = %v, want %s among them", got, acting[0])
		}
		got := p.EarlierOwners(key, []string{"first"})
		if got[0] != "first" || len(got) != len(slices.Compact(slices.Sorted(slices.Values(got)))) {
			t.Errorf("%v: prefix lost or entries duplicated", got)
		}
		time.Sleep(2*grace + time.Second)
		if got, want := p.EarlierOwners(key, nil), p.Ring.EarlierOwners(key, nil); !slices.Equal(got, want) {
			t.Errorf("long after the restart EarlierOwners = %v, want the owners of earlier tables: %v", got, want)
		}
		// After a join, the previous owner of each moved key is an earlier owner.
		all = append(all, member.Member{ID: "new", Weight: 1})
		before := make(map[uint64]string)
		for k := uint64(0); k < 1<<60; k += 1 << 52 {
			before[k] = p.Owners(k, nil)[0]
		}
		update()
		for k, owner := range before {
			if now := p.Owners(k, nil)[0]; now != owner && !slices.Contains(p.EarlierOwners(k, nil), owner) {
				t.Errorf("%s took %x from %s but does not list it as an earlier owner", now, k, owner)
			}
		}
	})
}

// ownersChecksum identifies the owners of all partitions.
func ownersChecksum(table *ring.Table) uint32 {
	var ids []byte
	for part := range ring.Key(ring.Partitions) {
		ids = append(ids, table.Owner(part*(1<<64/ring.Partitions)).ID...)
	}
	return crc32.ChecksumIEEE(ids)
}

// All members must agree on the owners, so another placement needs another protocol version.
func TestPlacementIsThatOfTheProtocol(t *testing.T) {
	const want = 0xb3e368c8
	if got := ownersChecksum(tableOf(t, nodes(1, 2, 3, 4, 5, 6))); got != want {
		t.Errorf("placement %#x, but protocol %d has %#x", got, peer.ProtocolMin, want)
	}
}
