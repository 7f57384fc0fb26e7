package ring

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/base/shorttest"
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
			Weight:  rapid.SampledFrom([]int{0, 1, 1, 1, 2, 5, MaxWeight}).Draw(t, "weight"),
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
	if !slices.Equal(a.place.ids, b.place.ids) {
		return "the owning members differ"
	}
	for part := range a.place.owner {
		if a.place.owner[part] != b.place.owner[part] || a.all.successors(part) != b.all.successors(part) {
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
			table, err = Build(table, members)
			if err != nil {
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
		total, sum := 0, 0.0
		for _, m := range table.owners {
			total += m.Weight
		}
		for _, m := range table.Members() {
			share := table.OwnedShare(m.ID)
			sum += share
			most := 0.0
			if !m.NoOwner {
				most = 1.06 * float64(m.Weight) / float64(total)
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

// weighted returns n members with weights from 1 to most, and the sum of the weights.
func weighted(n, most int) (members []Member, total int) {
	members = someMembers(n)
	for i := range members {
		members[i].Weight = 1 + i%most
		total += members[i].Weight
	}
	return members, total
}

// fullest returns the largest ratio of a member's partitions to its weighted share.
func fullest(table *Table, totalWeight int) (ratio float64) {
	for _, m := range table.Members() {
		ratio = max(ratio, table.OwnedShare(m.ID)*float64(totalWeight)/float64(m.Weight))
	}
	return ratio
}

func TestWeightsAreShares(t *testing.T) {
	const perWeight = 25
	members, total := weighted(4*perWeight, 4)
	table := mustBuild(t, nil, members)
	owned := make(map[int]float64)
	substituted := make(map[int]float64)
	for part := range Partitions {
		list := table.Owners(keyIn(part), nil)
		owned[list[0].Weight] += 1.0 / Partitions
		substituted[list[1].Weight] += 1.0 / Partitions
	}
	for weight := 1; weight <= 4; weight++ {
		want := float64(weight*perWeight) / float64(total)
		if math.Abs(owned[weight]/want-1) > 0.15 || math.Abs(substituted[weight]/want-1) > 0.15 {
			t.Errorf("members of weight %d own %.3f and are first successors of %.3f, want about %.3f",
				weight, owned[weight], substituted[weight], want)
		}
	}
}

// If weights are proportional to capacities, a dataset of three quarters of the total capacity fits.
// The hit ratio of a larger one is close to the capacity divided by its size.
func TestCapacitiesAddUp(t *testing.T) {
	for _, capacities := range [][]int{{1, 1, 1}, {1, 2, 4}, {1, 10}, {1, 2, 3, 5, 8, 13}} {
		members := someMembers(len(capacities))
		total := 0
		for i, c := range capacities {
			members[i].Weight = c
			total += c
		}
		table := mustBuild(t, nil, members)
		for ratio, want := range map[float64]float64{0.25: 0.24, 0.5: 0.47, 0.75: 0.70, 1: 0.85, 4.0 / 3: 1} {
			hits := 0.0
			for _, m := range members {
				hits += min(table.OwnedShare(m.ID), ratio*float64(m.Weight)/float64(total))
			}
			if hits < want {
				t.Errorf("capacities %v for %.2f of a dataset: hit ratio %.3f, want %.2f", capacities, ratio, hits, want)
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

// movedOverMinimum returns the partitions that differ between two tables, divided by the weighted
// share of m, which only the first contains. A join and a leave are the same pair of tables.
func movedOverMinimum(with, without *Table, m Member, totalWeight int) float64 {
	own, others := movement(with, without, m.ID)
	return float64(own+others) / Partitions * float64(totalWeight) / float64(m.Weight)
}

func TestMembershipChangeMovesFewPartitions(t *testing.T) {
	shorttest.Skip(t)
	for _, c := range []struct{ nodes, maxWeight int }{{4, 1}, {11, 1}, {100, 1}, {1250, 1}, {4, 4}, {11, 4}, {200, 4}} {
		members, total := weighted(c.nodes, c.maxWeight)
		with := mustBuild(t, nil, members)
		const changes = 4 // one for each weight
		mean := 0.0
		for i, m := range members[:changes] {
			without := mustBuild(t, with, slices.Delete(slices.Clone(members), i, i+1))
			mean += movedOverMinimum(with, without, m, total) / changes
			if got := fullest(without, total-m.Weight); got > 1.07 {
				t.Errorf("%+v: the fullest member has %.2f times its share", c, got)
			}
			rejoined := mustBuild(t, without, members)
			if !slices.Equal(rejoined.place.owner, with.place.owner) {
				t.Errorf("%+v: %s left and joined, and the owners differ", c, m.ID)
			}
		}
		if mean > 2.4 { // the price of a tight LoadBound: 2.3 for the large weighted ring, and below 2 for the others
			t.Errorf("%+v: a change moves %.2f times the minimum, want at most 2.4", c, mean)
		}
	}
}

func TestEqualMembersGetEvenSharesAndMoveLittle(t *testing.T) {
	shorttest.Skip(t)
	for _, size := range []int{3, 6, 16, 64, 128} {
		var moved []float64
		most := 0.0
		for seed := range uint64(5) {
			members := joinedInWaves(seed, time.Hour, size)
			with := mustBuild(t, nil, members)
			without := mustBuild(t, with, members[1:])
			moved = append(moved, movedOverMinimum(with, without, *with.Member(members[0].ID), size))
			most = max(most, fullest(with, size))
		}
		slices.Sort(moved)
		t.Logf("%d members: the fullest has %.3f shares, and a join moves %.2f times the minimum", size, most, moved)
		if most > 1.06 || moved[len(moved)/2] > 2.3 {
			t.Error("want at most 1.06 shares, and a median of at most 2.3")
		}
	}
}

// A table that was reached by any sequence of joins, leaves and weight changes equals a new one.
func TestTableIsIndependentOfHistory(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		members, _ := weighted(170, 3) // enough for every change to update the library's ring
		tables := []*Table{mustBuild(t, nil, members)}
		upToDate := true // a table that reuses an earlier placement leaves the library's ring behind
		for step := range 5 {
			i := rapid.IntRange(0, len(members)-1).Draw(rt, "member")
			weight := rapid.IntRange(1, 3).Draw(rt, "weight")
			switch rapid.SampledFrom([]string{"join", "leave", "weigh"}).Draw(rt, "change") {
			case "join":
				members = append(members, Member{ID: fmt.Sprintf("node-%05d-%d", i, step), Weight: weight})
			case "leave":
				members = slices.Delete(members, i, i+1)
			case "weigh":
				members[i].Weight = weight
			}
			prev := tables[rapid.IntRange(0, step).Draw(rt, "previous table")]
			library := prev.assigner.ring
			next := mustBuild(t, prev, members)
			if upToDate && next.assigner.ring != library {
				rt.Fatal("a small change built a new ring")
			}
			upToDate = next.place != prev.place
			tables = append(tables, next)
		}
		last := tables[len(tables)-1]
		shuffled := rapid.Permutation(members).Draw(rt, "order")
		if d := difference(last, mustBuild(t, nil, shuffled)); d != "" {
			rt.Fatal(d)
		}
	})
}

// A starting node is alone, and then learns of a few members at a time. Each call of the library
// distributes all partitions.
func TestSmallRingsAreDistributedOncePerChange(t *testing.T) {
	members := someMembers(128)
	alone := mustBuild(t, nil, members[:1])
	if alone.assigner.ring != nil || alone.OwnedShare(members[0].ID) != 1 {
		t.Error("a single member must own everything without a ring")
	}
	most := mustBuild(t, alone, members[:124])
	library := most.assigner.ring
	all := mustBuild(t, most, members)
	if all.assigner.ring == library {
		t.Error("four members were added one by one, which takes longer than a new ring")
	}
	aloneAgain := mustBuild(t, all, members[:1])
	if d := difference(mustBuild(t, aloneAgain, members[:127]), mustBuild(t, nil, members[:127])); d != "" {
		t.Error(d)
	}
}

// rankedByScore returns all members except the owner by their best score for a partition.
func rankedByScore(table *Table, part int) []*Member {
	scores := make(map[*Member]uint64)
	for i := range table.owners {
		m := &table.owners[i]
		for _, v := range virtualMembers(*m) {
			scores[m] = max(scores[m], mix(xxhash.Sum64String(v.name)^mix(uint64(part))))
		}
	}
	delete(scores, table.Owner(keyIn(part)))
	return slices.SortedFunc(maps.Keys(scores), func(a, b *Member) int { return cmp.Compare(scores[b], scores[a]) })
}

// Candidates continue down the ranking, however many members are absent.
func TestSuccessorsMatchModel(t *testing.T) {
	isAbsent := func(m *Member) bool { return m.State != Alive }
	rapid.Check(t, func(rt *rapid.T) {
		members, _ := weighted(rapid.IntRange(1, 48).Draw(rt, "members"), 4)
		members = rapid.Permutation(members).Draw(rt, "order")
		table := mustBuild(t, nil, members)
		for alive := len(members); alive >= 0; alive-- {
			for i := alive; i < len(members); i++ {
				members[i].State = Restarting
			}
			table = mustBuild(t, table, members)
			for part := alive; part < Partitions; part += 2003 {
				k := keyIn(part)
				owner := []*Member{table.Owner(k)}
				ranked := rankedByScore(table, part)
				want := slices.Concat(owner, ranked[:min(len(ranked), Successors)])
				if got := table.Owners(k, nil); !slices.Equal(got, want) {
					rt.Fatalf("partition %d: owners %s, want %s", part, ids(got), ids(want))
				}
				ranked = slices.DeleteFunc(ranked, isAbsent)
				want = slices.DeleteFunc(slices.Concat(owner, ranked[:min(len(ranked), Successors)]), isAbsent)
				got := table.Candidates(k, nil)
				if !slices.Equal(got, want) || len(got) < min(alive, Successors) {
					rt.Fatalf("partition %d, %d alive: candidates %s, want %s", part, alive, ids(got), ids(want))
				}
				if first := append(got, nil)[0]; table.Acting(k) != first {
					rt.Fatalf("partition %d: %v acts, want %v", part, table.Acting(k), first)
				}
			}
		}
	})
}

// The data that a successor cached for an absent owner is found after that owner has been removed.
func TestStandInBecomesOwnerOrEarlierOwner(t *testing.T) {
	for _, n := range []int{3, 10, 100, 300} {
		members := someMembers(n)
		lost := members[n/2].ID
		members[n/2].State = Restarting
		before := mustBuild(t, nil, members)
		after := mustBuild(t, before, slices.Delete(members, n/2, n/2+1))
		h := NewHistory(0)
		h.Push(before)
		h.Push(after)
		for part := range Partitions {
			k := keyIn(part)
			if before.Owner(k).ID != lost {
				continue
			}
			standIn := after.Member(before.Acting(k).ID)
			if after.Owner(k) != standIn && !slices.Contains(h.EarlierOwners("", k, nil), standIn) {
				t.Fatalf("%d members, partition %d: %s is forgotten", n, part, standIn.ID)
			}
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

// The library rounds the bound up to whole partitions, which matters most in large clusters.
func TestLoadBoundHoldsUpToTenThousandMembers(t *testing.T) {
	shorttest.Skip(t)
	for total := 1; total <= 10_000; total++ {
		average := Partitions / float64(total)
		if got := math.Ceil(average*LoadBound) / average; got > 1.2 {
			t.Fatalf("a total weight of %d allows %.3f times the share", total, got)
		}
	}
}

// Placement is part of the protocol. Changing these values requires a new protocol version.
func TestGoldenPlacement(t *testing.T) {
	table := mustBuild(t, nil, someMembers(12))
	id := chunk.Object{Origin: "https://s3.example.com", Bucket: "b", Key: "k", ETag: "e", Size: 1}.ID()
	for name, want := range map[Key]string{
		KeyOfObject(id):                         "f95afe5e67147463 node-00009 node-00002 node-00003 node-00000 node-00007",
		KeyOfChunk(id, 7):                       "35f82dfd9bc4fa58 node-00006 node-00002 node-00004 node-00011 node-00010",
		KeyOfName("list", "https://x", "b", ""): "b7a4512acf92df3c node-00011 node-00008 node-00003 node-00009 node-00010",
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
		h.Push(mustBuild(t, h.Current(), joinedInWaves(1, time.Second, 1, n-1)))
	}
	buf := make([]*Member, 0, 16)
	var id chunk.ObjectID
	if n := testing.AllocsPerRun(1000, func() {
		id[0]++
		k := KeyOf(id, 1<<40, 1<<30, 5)
		buf = h.Current().Owners(k, buf[:0])
		buf = h.Current().Candidates(k, buf[:0])
		buf = h.EarlierOwners("", k, buf[:0])
		buf = h.Current().LikelyOwners(k, firstJoin, buf[:0])
		h.Current().Acting(KeyOfName("head", "a", "b", "c"))
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
