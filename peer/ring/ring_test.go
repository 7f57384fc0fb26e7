package ring

import (
	"flag"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestMain(m *testing.M) {
	// Each check builds several tables. The command line overrides this default.
	if err := flag.Set("rapid.checks", "8"); err != nil {
		panic(err)
	}
	m.Run()
}

// anyMembers generates an unordered set of members.
func anyMembers(t *rapid.T, label string, most int) []Member {
	ids := rapid.SliceOfNDistinct(rapid.StringMatching(`[a-z0-9]{1,8}`), 0, most, rapid.ID[string]).Draw(t, label)
	members := make([]Member, len(ids))
	for i, id := range ids {
		members[i] = Member{
			ID:      id,
			Weight:  rapid.SampledFrom([]int64{0, 1, 1, 1, 2, 5, 1 << 30}).Draw(t, "weight"),
			NoOwner: rapid.IntRange(0, 9).Draw(t, "reader") == 0,
			State:   State(rapid.IntRange(0, 1).Draw(t, "state")),
		}
	}
	return members
}

// keyIn returns a key in the given partition.
func keyIn(part int) Key { return Key(part)<<(64-partitionBits) | 12345 }

func ids(list []*Member) string {
	var names []string
	for _, m := range list {
		names = append(names, m.ID)
	}
	return strings.Join(names, " ")
}

// difference describes the first difference between two tables, or returns "".
func difference(a, b *Table) string {
	if !slices.Equal(a.place.ids, b.place.ids) || a.place.width != b.place.width {
		return "the owning members differ"
	}
	for part := range Partitions {
		if !slices.Equal(a.place.row(part), b.place.row(part)) {
			return fmt.Sprintf("partition %d: %s against %s", part, ids(a.Owners(keyIn(part), nil)), ids(b.Owners(keyIn(part), nil)))
		}
	}
	return ""
}

func TestTableIsIndependentOfOrder(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		var table *Table
		for range rapid.IntRange(1, 2).Draw(rt, "steps") {
			members := anyMembers(rt, "members", 7)
			var err error
			if table, err = Build(table, members); err != nil {
				rt.Fatal(err)
			}
			slices.Reverse(members)
			fresh, err := Build(nil, members)
			if err != nil {
				rt.Fatal(err)
			}
			if d := difference(table, fresh); d != "" {
				rt.Fatal(d)
			}
			if table.Fingerprint() != fresh.Fingerprint() {
				rt.Fatal("fingerprints differ")
			}
		}
	})
}

func TestNoMemberOwnsMoreThanTheBound(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		members := anyMembers(rt, "members", 20)
		table, err := Build(nil, members)
		if err != nil {
			rt.Fatal(err)
		}
		total, sum := int64(0), 0.0
		for _, m := range table.owners {
			total += m.Weight
		}
		for _, m := range table.Members() {
			share := table.OwnedShare(m.ID)
			sum += share
			most := 0.0
			if !m.NoOwner {
				most = (LoadBound*Partitions*float64(m.Weight)/float64(total) + 1) / Partitions
			}
			if share > most {
				rt.Fatalf("%s owns %.4f, want at most %.4f", m.ID, share, most)
			}
		}
		if want := min(1, float64(total)); math.Abs(sum-want) > 1e-9 {
			rt.Fatalf("shares sum up to %v, want %v", sum, want)
		}
	})
}

func TestOwnersAreDistinctAndCompleteForSmallClusters(t *testing.T) {
	for n := range 9 {
		members := append(someMembers(n), Member{ID: "reader", NoOwner: true})
		table := mustBuild(t, nil, members)
		want := min(n, 1+Successors)
		for part := 0; part < Partitions; part += 7 {
			list := table.Owners(keyIn(part), nil)
			seen := map[string]bool{}
			for _, m := range list {
				seen[m.ID] = true
			}
			if len(list) != want || len(seen) != want || seen["reader"] {
				t.Fatalf("%d members, partition %d: %s", n, part, ids(list))
			}
			if n > 0 && (table.Owner(keyIn(part)) != list[0] || table.Acting(keyIn(part)) != list[0]) {
				t.Fatalf("%d members, partition %d: owner is not the first of %s", n, part, ids(list))
			}
		}
		if n == 0 && (table.Owner(1) != nil || table.Acting(1) != nil) {
			t.Error("table without owners returned an owner")
		}
	}
}

func TestWeightsAreShares(t *testing.T) {
	members := someMembers(20)
	for i := range members {
		members[i].Weight = 1 + int64(i)%4
	}
	table := mustBuild(t, nil, members)
	for _, m := range members {
		if got, want := table.OwnedShare(m.ID), float64(m.Weight)/50; math.Abs(got/want-1) > 0.2 {
			t.Errorf("%s of weight %d owns %.4f, want about %.4f", m.ID, m.Weight, got, want)
		}
	}
}

func TestWeightsAreRatios(t *testing.T) {
	members := []Member{{ID: "a", Weight: 1}, {ID: "b", Weight: 3}, {ID: "c", Weight: 12}}
	table := mustBuild(t, nil, members)
	for i := range members {
		if got, want := table.OwnedShare(members[i].ID), float64(members[i].Weight)/16; math.Abs(got/want-1) > 0.2 {
			t.Errorf("%s owns %.4f, want about %.4f", members[i].ID, got, want)
		}
		members[i].Weight <<= 38
	}
	if d := difference(table, mustBuild(t, nil, members)); d != "" {
		t.Error("scaling all weights changed the table:", d)
	}
	members = someMembers(20)
	table = mustBuild(t, nil, members)
	for i := range members {
		members[i].Weight = 4
	}
	members[7].Weight = 3
	smaller := mustBuild(t, table, members)
	own, others := movement(table, smaller, members[7].ID)
	if share := Partitions / 20 / 4; own < share*3/4 || own+others > share*9/4 {
		t.Errorf("weight reduced by a quarter: member lost %d partitions (want about %d); %d moved between others", own, share, others)
	}
}

// The cluster hit ratio must match total capacity divided by dataset size.
func TestCapacitiesAddUp(t *testing.T) {
	const objects = 40_000
	for _, capacities := range [][]int64{{1, 1, 1}, {1, 2, 4}, {1, 10}, {3, 5, 8, 13, 21, 34}} {
		members, total := make([]Member, len(capacities)), int64(0)
		for i, c := range capacities {
			members[i] = Member{ID: fmt.Sprintf("node-%05d", i), Weight: c}
			total += c
		}
		table := mustBuild(t, nil, members)
		for _, part := range []float64{0.25, 0.5, 0.75, 1} { // capacity / dataset size
			room := make(map[string]float64)
			for i, c := range capacities {
				room[members[i].ID] = part * objects * float64(c) / float64(total)
			}
			hits := 0
			for i := range objects {
				id := chunk.Object{Key: fmt.Sprint(i)}.ID()
				if owner := table.Owner(KeyOfObject(id)).ID; room[owner] >= 1 {
					room[owner]--
					hits++
				}
			}
			if got := float64(hits) / objects; math.Abs(got-part) > 0.03 {
				t.Errorf("capacities %v for %.2f of a dataset: hit ratio %.3f", capacities, part, got)
			}
		}
	}
}

// movement counts the partitions that moved to or from id, and those that moved between other
// members.
func movement(a, b *Table, id string) (own, others int) {
	for part := range Partitions {
		x, y := a.Owner(keyIn(part)), b.Owner(keyIn(part))
		switch {
		case x.ID == y.ID:
		case x.ID == id || y.ID == id:
			own++
		default:
			others++
		}
	}
	return own, others
}

func TestMembershipChangeMovesFewPartitions(t *testing.T) {
	for _, n := range []int{2, 3, 10, 100, 1250} {
		members := someMembers(n + 1)
		id := members[n/2].ID
		with := mustBuild(t, nil, members)
		without := mustBuild(t, with, slices.Delete(slices.Clone(members), n/2, n/2+1))
		own, others := movement(with, without, id)
		t.Logf("%d members: %.4f moved from the leaving member, %.4f between others",
			n+1, float64(own)/Partitions, float64(others)/Partitions)
		if limit := Partitions / (n + 1) / 2; others > limit {
			t.Errorf("%d members: %d partitions moved between others, want at most %d", n+1, others, limit)
		}
	}
}

func TestSuccessorBecomesOwner(t *testing.T) {
	for _, n := range []int{3, 10, 100, 300} {
		members := someMembers(n)
		lost := members[n/2].ID
		away := slices.Clone(members)
		away[n/2].State = Restarting
		before := mustBuild(t, nil, away)
		after := mustBuild(t, before, slices.Delete(slices.Clone(members), n/2, n/2+1))
		owned, same := 0, 0
		for part := range Partitions {
			k := keyIn(part)
			if before.Owner(k).ID != lost {
				continue
			}
			owned++
			if before.Acting(k).ID == after.Owner(k).ID {
				same++
			}
		}
		t.Logf("%d members: %d of %d partitions go to the first successor", n, same, owned)
		if float64(same) < 0.85*float64(owned) {
			t.Errorf("%d members: only %d of %d partitions go to the first successor", n, same, owned)
		}
	}
}

func TestRestartKeepsPlacement(t *testing.T) {
	members := someMembers(10)
	before := mustBuild(t, nil, members)
	members[4].State = Restarting
	after := mustBuild(t, before, members)
	if d := difference(before, after); d != "" {
		t.Fatal(d)
	}
	if before.place != after.place {
		t.Error("the placement was rebuilt")
	}
	for part := range Partitions {
		k := keyIn(part)
		list := after.Owners(k, nil)
		want := list[0]
		if want.State == Restarting {
			want = list[1]
		}
		if got := after.Acting(k); got != want {
			t.Fatalf("partition %d: %s acts, want %s", part, got.ID, want.ID)
		}
	}
}

func TestInvalidMembers(t *testing.T) {
	for name, members := range map[string][]Member{
		"empty id":      {{ID: ""}},
		"long id":       {{ID: strings.Repeat("x", MaxIDBytes+1)}},
		"twice":         {{ID: "a"}, {ID: "b"}, {ID: "a"}},
		"owner, reader": {{ID: "a"}, {ID: "a", NoOwner: true}},
		"heavy":         {{ID: "a", Weight: MaxWeight + 1}},
		"negative":      {{ID: "a", Weight: -1}},
		"too many":      someMembers(MaxMembers + 1),
	} {
		if _, err := Build(nil, members); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestLargeCluster(t *testing.T) {
	table := mustBuild(t, nil, someMembers(4_000))
	most := 0.0
	for _, m := range table.Members() {
		most = max(most, table.OwnedShare(m.ID))
	}
	if most*Partitions > 21 {
		t.Errorf("fullest member owns %.0f partitions, want at most 21", most*Partitions)
	}
	mustBuild(t, nil, []Member{{ID: "a", Weight: MaxWeight}, {ID: "b"}})
}

// Placement is part of the protocol. Changing these values requires a new protocol version.
func TestGoldenPlacement(t *testing.T) {
	table := mustBuild(t, nil, someMembers(12))
	id := chunk.Object{Origin: "https://s3.example.com", Bucket: "b", Key: "k", ETag: "e", Size: 1}.ID()
	for name, want := range map[Key]string{
		KeyOfObject(id):                         "f95afe5e67147463 node-00008 node-00000 node-00006 node-00011 node-00009",
		KeyOfChunk(id, 7):                       "35f82dfd9bc4fa58 node-00009 node-00006 node-00007 node-00011 node-00004",
		KeyOfName("list", "https://x", "b", ""): "b7a4512acf92df3c node-00010 node-00000 node-00003 node-00009 node-00005",
	} {
		if got := fmt.Sprintf("%016x %s", uint64(name), ids(table.Owners(name, nil))); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestKeysDependOnSizeAndParts(t *testing.T) {
	var id chunk.ObjectID
	if KeyOf(id, 10, 10, 0) != KeyOf(id, 10, 10, 9) {
		t.Error("an object at the threshold is striped")
	}
	if KeyOf(id, 11, 10, 0) == KeyOf(id, 11, 10, 1) {
		t.Error("a larger object is not striped")
	}
	if KeyOfName("a", "bc") == KeyOfName("ab", "c") || KeyOfName("a", "") == KeyOfName("a") || KeyOfName("") == KeyOfName("", "") {
		t.Error("different names have the same key")
	}
}

func TestLookupsDoNotAllocate(t *testing.T) {
	h := NewHistory(0)
	for n := 3; n < 8; n++ {
		h.Push(mustBuild(t, h.Current(), someMembers(n)))
	}
	buf := make([]*Member, 0, 16)
	var id chunk.ObjectID
	if n := testing.AllocsPerRun(1000, func() {
		id[0]++
		k := KeyOf(id, 1<<40, 1<<30, 5)
		buf = h.Current().Owners(k, buf[:0])
		buf = h.EarlierOwners(k, buf[:0])
		h.Current().Acting(KeyOfName("head", "a", "b", "c"))
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
