package ring

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func someMembers(n int) []Member {
	list := make([]Member, n)
	for i := range list {
		list[i] = Member{ID: fmt.Sprintf("node-%05d", i)}
	}
	return list
}

func mustBuild(t testing.TB, prev *Table, members []Member) *Table {
	t.Helper()
	table, err := Build(prev, members)
	if err != nil {
		t.Fatal(err)
	}
	return table
}

// BenchmarkLookup measures finding the owner and successors of a key.
func BenchmarkLookup(b *testing.B) {
	for _, n := range []int{3, 1000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			table := mustBuild(b, nil, someMembers(n))
			buf := make([]*Member, 0, 1+Successors)
			k := Key(1)
			b.ReportAllocs()
			for b.Loop() {
				k = k*6364136223846793005 + 1442695040888963407
				buf = table.Owners(k, buf[:0])
			}
		})
	}
}

// BenchmarkPlacement prints the worst balance, movement and build time over several removals,
// one JSON line per measure. A join is the same pair of tables in the opposite order.
func BenchmarkPlacement(b *testing.B) {
	for _, n := range []int{3, 8, 32, 200, 1250, 10000} {
		for _, classes := range []int{1, 4} {
			members, total := someMembers(n), 0.0
			for i := range members {
				members[i].Weight = int64(1 + i%classes)
				total += float64(members[i].Weight)
			}
			table := mustBuild(b, nil, members)
			var fullest, moved, seconds float64
			for _, m := range members {
				fullest = max(fullest, table.OwnedShare(m.ID)*total/float64(m.Weight))
			}
			for i, m := range members[:min(n, 4)] {
				start := time.Now()
				without := mustBuild(b, table, slices.Delete(slices.Clone(members), i, i+1))
				seconds = max(seconds, time.Since(start).Seconds())
				own, others := movement(table, without, m.ID)
				moved = max(moved, float64(own+others)/Partitions*total/float64(m.Weight))
			}
			const line = `{"measure":%q,"nodes":%d,"maxWeight":%d,"value":%.3f}` + "\n"
			fmt.Printf(line, "ring_fullest_over_share", n, classes, fullest)
			fmt.Printf(line, "ring_moved_over_minimum", n, classes, moved)
			fmt.Printf(line, "ring_change_s", n, classes, seconds)
		}
	}
}

func BenchmarkRebuild(b *testing.B) {
	for _, n := range []int{3, 1000} {
		members := someMembers(n)
		b.Run(fmt.Sprintf("fresh/%d", n), func(b *testing.B) {
			for b.Loop() {
				mustBuild(b, nil, members)
			}
		})
	}
}
