package ring

import (
	"fmt"
	"slices"
	"syscall"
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

// cpuTime returns the processor time that this process has used.
func cpuTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkPlacement reports the balance and the processor time of a first table, and the mean movement
// and processor time of a membership change.
func BenchmarkPlacement(b *testing.B) {
	for _, c := range []struct{ nodes, maxWeight int }{
		{8, 1}, {200, 1}, {1250, 1}, {10_000, 1}, {8, 4}, {200, 4}, {1250, 4},
	} {
		b.Run(fmt.Sprintf("nodes=%d/maxWeight=%d", c.nodes, c.maxWeight), func(b *testing.B) {
			members, total := weighted(c.nodes, c.maxWeight)
			start := cpuTime(b)
			table := mustBuild(b, nil, members)
			b.ReportMetric((cpuTime(b) - start).Seconds(), "startup-cpu-s")
			b.ReportMetric(fullest(table, total), "fullest/share")
			b.ReportMetric(emptiest(table, total), "emptiest/share")

			const leaves = 8
			var moved float64
			var spent time.Duration
			for i, m := range members[:leaves] {
				start = cpuTime(b)
				without := mustBuild(b, table, slices.Delete(slices.Clone(members), i, i+1))
				mustBuild(b, without, members)
				spent += cpuTime(b) - start
				moved += movedOverMinimum(table, without, m, total)
			}
			b.ReportMetric(moved/leaves, "moved/minimum")
			b.ReportMetric(spent.Seconds()/(2*leaves), "change-cpu-s")

			start = cpuTime(b)
			for part := range Partitions {
				table.all.compute(part)
			}
			b.ReportMetric(float64(cpuTime(b)-start)/Partitions, "first-lookup-cpu-ns")
		})
	}
}

// emptiest returns the smallest ratio of a member's partitions to its weighted share.
func emptiest(table *Table, totalWeight int) float64 {
	ratio := 1.0
	for _, m := range table.Members() {
		ratio = min(ratio, table.OwnedShare(m.ID)*float64(totalWeight)/float64(m.Weight))
	}
	return ratio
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
