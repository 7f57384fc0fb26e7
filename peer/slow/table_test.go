package slow

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

// withTables calls f with the tables of three nodes in a zone with the owners 0, 1, ... and 50 other members.
func withTables(t *testing.T, owners int, f func([]Table)) {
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
		tables := make([]Table, len(c.Nodes))
		for i, n := range c.Nodes {
			tables[i].Share(replicated.NewOverlay(n.Endpoint, c.History.Current), func() *ring.Table { return zone })
			go tables[i].Run(t.Context())
		}
		f(tables)
	})
}

func TestConcurrentExclusionsKeepTheLimit(t *testing.T) {
	for size, want := range map[int]int{2: 0, 3: 1, 5: 2, 20: 2, 100: 10} {
		withTables(t, size, func(tables []Table) {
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
	withTables(t, 3, func(tables []Table) {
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
	withTables(t, 3, func(tables []Table) {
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
	withTables(t, 10, func(tables []Table) {
		tables[0].Exclude(&Exclusion{Member: "1", Scope: string(Relaying), Cause: Relay})
		time.Sleep(10 * time.Second)
		tables[0].Exclude(&Exclusion{Member: "2", Scope: string(Relaying), Cause: Relay})
		time.Sleep(2 * time.Second)
		tables[1].Exclude(&Exclusion{Member: "3", Scope: string(AllReads), Cause: Disk})
		time.Sleep(time.Second)
		if old, recent := tables[2].Of("1"), tables[2].Of("2"); old == nil || recent != nil {
			t.Errorf("the old exclusion is %v and the recent one is %v, want only the old one", old, recent)
		}
	})
}
