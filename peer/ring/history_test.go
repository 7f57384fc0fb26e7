package ring

import (
	"slices"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/base/shorttest"
)

func TestEarlierOwnersMatchModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		h := NewHistory(4)
		h.clock = func() time.Time { return firstJoin } // no placement lasts, so only recent ones count
		var tables []*Table
		for range rapid.IntRange(1, 7).Draw(rt, "pushes") {
			table, err := Build(h.Current(), anyMembers(rt, "members", 6))
			if err != nil {
				rt.Fatal(err)
			}
			h.Push(table)
			if table.Len() == 0 { // a zone without members is forgotten
				tables = nil
			}
			tables = slices.DeleteFunc(tables, func(old *Table) bool { return old.Fingerprint() == table.Fingerprint() })
			tables = append(tables, table)
		}
		now := tables[len(tables)-1]
		var past []*Table
		for _, old := range slices.Backward(tables[:len(tables)-1]) {
			if len(old.owners) > 0 && len(past) < 4 {
				past = append(past, old)
			}
		}
		for part := 0; part < Partitions; part += 501 {
			k := keyIn(part)
			var want []*Member
			for _, old := range past {
				m := now.Member(old.Owner(k).ID)
				if m == nil && now.Owner(k) != nil {
					ranked := slices.DeleteFunc(rankedByScore(now, part), func(m *Member) bool { return m.State != Alive })
					m = append(ranked, nil)[0]
				}
				if m != nil && m != now.Owner(k) && !slices.Contains(want, m) {
					want = append(want, m)
				}
			}
			if got := h.EarlierOwners("", k, nil); !slices.Equal(got, want) {
				rt.Fatalf("partition %d: %s, want %s", part, ids(got), ids(want))
			}
		}
	})
}

func TestRestartAddsNoHistory(t *testing.T) {
	shorttest.Skip(t)
	h := NewHistory(2)
	members := someMembers(3)
	h.Push(mustBuild(t, nil, members))
	h.Push(mustBuild(t, h.Current(), someMembers(4)))
	for i := range 20 {
		next := someMembers(4)
		next[1].State = State(i % 2)
		h.Push(mustBuild(t, nil, next))
	}
	if n := len(h.now.Load().earlier[""]); n != 1 {
		t.Errorf("%d placements remembered, want 1", n)
	}
}

func TestConcurrentLookupAndPush(t *testing.T) {
	h := NewHistory(3)
	var wait sync.WaitGroup
	stop := make(chan struct{})
	for range 2 {
		wait.Go(func() {
			buf := make([]*Member, 0, 8)
			for k := Key(0); ; k += 1 << 50 {
				select {
				case <-stop:
					return
				default:
					buf = h.EarlierOwners("", k, h.Current().Owners(k, buf[:0]))
				}
			}
		})
	}
	for n := range 10 {
		h.Push(mustBuild(t, h.Current(), someMembers(1+n%5)))
	}
	close(stop)
	wait.Wait()
}

// The load bound also moves partitions between members that stay. Only the history knows of those moves.
func TestManyChangesDoNotDisplaceALongPlacement(t *testing.T) {
	now := firstJoin
	h := NewHistory(1)
	h.clock = func() time.Time { return now }
	push := func(members int, lasts time.Duration) {
		h.Push(mustBuild(t, h.Current(), someMembers(members)))
		now = now.Add(lasts)
	}
	push(10, time.Hour)
	warm := h.Current()
	for _, members := range []int{11, 10, 9, 8, 7, 6} {
		push(members, time.Second)
	}
	for part := range Partitions {
		k := keyIn(part)
		holder := h.Current().Member(warm.Owner(k).ID)
		if holder != nil && holder != h.Current().Owner(k) && !slices.Contains(h.EarlierOwners("", k, nil), holder) {
			t.Fatalf("partition %d: %s is forgotten", part, holder.ID)
		}
	}
	push(6, 2*maxRetention)
	push(5, 0)
	if n := len(h.now.Load().earlier[""]); n != 1 {
		t.Errorf("%d placements remembered after two days, want 1", n)
	}
}
