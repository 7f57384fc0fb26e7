package health

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

// One request in flight shows a slow member, among any number of others that have served one request each.
func TestPacesCompareOneKind(t *testing.T) {
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var p Paces[string]
		now := time.Unix(0, 0)
		pace := time.Duration(1+rng.IntN(1e5)) * time.Microsecond
		for i := range 1 << rng.IntN(10) {
			steps := 1 + rng.IntN(32)
			p.Observe(now, "cached", fmt.Sprint(i), Sample{Waited: pace * time.Duration(steps), Steps: steps})
			p.Observe(now, "uncached", fmt.Sprint(i), Sample{Waited: time.Hour, Steps: steps})
		}
		for range 1 + rng.IntN(100) {
			p.Observe(now, "cached", "slow", Sample{Waited: 10 * pace, InFlight: true})
		}
		if got := p.Compare(now, "cached", "slow"); got != (Comparison{Own: 10 * pace, Usual: pace}) {
			t.Errorf("seed %d: Compare = %+v; want %v, %v", seed, got, 10*pace, pace)
		}
		if got := p.Compare(now.Add(2*paceTTL), "cached", "slow"); got != (Comparison{}) {
			t.Errorf("seed %d: expired samples give %+v", seed, got)
		}
	}
}

// On a fast link no single request is late, so their times add up.
func TestShortRequestsOfAnOutlierAddUp(t *testing.T) {
	var p Paces[string]
	now := time.Unix(0, 0)
	observe := func(id string, count int, waited time.Duration) (slowFor time.Duration) {
		for range count {
			slowFor = p.Observe(now, "kind", id, Sample{Waited: waited, Steps: 32})
		}
		return slowFor
	}
	observe("other", 1, time.Millisecond)
	if got := observe("slow", 30, 10*time.Millisecond); got != 300*time.Millisecond {
		t.Errorf("slow for %v, want 300ms", got)
	}
	if got := observe("slow", 30, time.Millisecond); got != 0 {
		t.Errorf("slow for %v after the recovery", got)
	}
}

// withSlowMembers calls f with the tables of three nodes in a zone with the owners 0, 1, ... and 50 other members.
func withSlowMembers(t *testing.T, owners int, f func([]SlowMembers)) {
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(3)
		defer c.Close()
		var members []ring.Member
		for i := range owners + 50 {
			members = append(members, ring.Member{ID: fmt.Sprint(i), NoOwner: i >= owners})
		}
		zone, err := ring.Build(nil, members)
		if err != nil {
			t.Fatal(err)
		}
		tables := make([]SlowMembers, len(c.Nodes))
		for i, n := range c.Nodes {
			tables[i].Share(replicated.NewOverlay(n.Endpoint, c.History.Current), func() *ring.Table { return zone })
			go tables[i].Run(t.Context())
		}
		f(tables)
	})
}

func TestConcurrentExclusionsKeepTheLimit(t *testing.T) {
	for size, want := range map[int]int{2: 0, 3: 1, 5: 2, 20: 2, 100: 10} {
		withSlowMembers(t, size, func(tables []SlowMembers) {
			for i := range size {
				tables[i%3].Exclude(&Exclusion{Member: fmt.Sprint(i), Scope: string(AllReads)})
			}
			time.Sleep(5 * time.Second)
			got := 0
			for i := range size {
				excluded := tables[0].Of(fmt.Sprint(i)) != nil
				if excluded != (tables[2].Of(fmt.Sprint(i)) != nil) {
					t.Errorf("the nodes disagree about member %d of %d", i, size)
				}
				if excluded {
					got++
				}
			}
			if got != want {
				t.Errorf("%d of %d members are excluded, want %d", got, size, want)
			}
		})
	}
}

func TestOneTenantExcludesNobodyForOthers(t *testing.T) {
	withSlowMembers(t, 3, func(tables []SlowMembers) {
		s := &tables[0]
		bucket := objstore.Bucket{Origin: "https://s3", Name: "b"}
		throttled, other := OriginScope(bucket, "throttled"), OriginScope(bucket, "other")
		s.Exclude(&Exclusion{Member: "0", Scope: string(throttled)})
		if s.Find("0", throttled) == nil || s.Find("0", other) != nil || s.Find("0", Relaying) != nil {
			t.Error("the exclusion does not apply to exactly one tenant")
		}
		if !s.Exclude(&Exclusion{Member: "1", Scope: string(AllReads)}) || s.Find("1", other) == nil {
			t.Error("the tenant has used up the limit of the zone")
		}
	})
}

func TestRelapsesLengthenTheExclusion(t *testing.T) {
	withSlowMembers(t, 3, func(tables []SlowMembers) {
		for _, seconds := range []time.Duration{20, 80, 320, 600, 600} {
			tables[0].Exclude(&Exclusion{Member: "0", Scope: string(AllReads)})
			time.Sleep(seconds*time.Second - time.Second)
			before := tables[1].Of("0")
			time.Sleep(2 * time.Second)
			if after := tables[1].Of("0"); before == nil || after != nil {
				t.Errorf("got %v and then %v, want an exclusion of %d s", before, after, seconds)
			}
		}
	})
}

func TestSlowOwnerClearsRecentRelays(t *testing.T) {
	withSlowMembers(t, 10, func(tables []SlowMembers) {
		tables[0].Exclude(&Exclusion{Member: "1", Scope: string(Relaying), Cause: SlowRelay})
		time.Sleep(10 * time.Second)
		tables[0].Exclude(&Exclusion{Member: "2", Scope: string(Relaying), Cause: SlowRelay})
		time.Sleep(2 * time.Second)
		tables[1].Exclude(&Exclusion{Member: "3", Scope: string(AllReads), Cause: SlowDisk})
		time.Sleep(time.Second)
		if old, recent := tables[2].Of("1"), tables[2].Of("2"); old == nil || recent != nil {
			t.Errorf("the old exclusion is %v and the recent one is %v, want only the old one", old, recent)
		}
	})
}
