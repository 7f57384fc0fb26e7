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

func TestOneSlowBurstIsNoStreak(t *testing.T) {
	for _, gap := range []time.Duration{time.Millisecond, time.Second} {
		var p Paces[string]
		now := time.Unix(0, 0)
		p.Observe(now, "kind", "other", Sample{Waited: time.Millisecond, Steps: 1})
		for range 20 {
			now = now.Add(gap)
			p.Observe(now, "kind", "slow", Sample{Waited: time.Second, Steps: 1})
		}
		if got := p.Compare(now, "kind", "slow").AlwaysSlow; got != (gap == time.Second) {
			t.Errorf("requests of 1 s that end %v apart: AlwaysSlow = %v", gap, got)
		}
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

func TestRelapsesDelayTheRetest(t *testing.T) {
	withSlowMembers(t, 3, func(tables []SlowMembers) {
		for relapses := range 4 {
			e := &Exclusion{Member: "0", Scope: string(AllReads)}
			tables[0].Exclude(e)
			for i, wait := range []time.Duration{minRetest<<relapses - time.Second, 2 * time.Second, time.Second} {
				time.Sleep(wait)
				if got := tables[i].ClaimRetest(e); got != (i == 1) {
					t.Errorf("after %d relapses, claim %d = %v", relapses, i, got)
				}
			}
			tables[1].Readmit(e)
			time.Sleep(time.Second)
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
