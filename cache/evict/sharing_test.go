package evict

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// Each victim of a pin is the oldest file of a tenant who holds most at that point.
func TestPinEvictsFromTheLargestHolder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		held := make(map[string]int64)
		var candidates []Candidate
		for i, tenant := range rapid.SliceOf(rapid.SampledFrom([]string{"a", "b", "c"})).Draw(t, "tenants") {
			c := Candidate{Class: Protected, LastUse: int64(i + 1), Bytes: rapid.Int64Range(1, 9).Draw(t, "bytes")}
			c.Holder.Tenant = tenant
			held[tenant] += c.Bytes
			candidates = append(candidates, c)
		}
		for i := range candidates {
			candidates[i].Holder.Bytes = held[candidates[i].Holder.Tenant]
		}
		plan := NewDemand(Pinned, Arrival{Cause: WarmUp}, 0, Past{}).Plan(candidates, Situation{})
		if len(plan) != len(candidates) {
			t.Fatalf("%d of %d candidates may be evicted", len(plan), len(candidates))
		}
		latest := make(map[string]int64)
		for _, c := range plan {
			tenant := c.Holder.Tenant
			if held[tenant] != slices.Max(slices.Collect(maps.Values(held))) || c.LastUse < latest[tenant] {
				t.Fatalf("evicted %+v while the tenants held %v", c, held)
			}
			held[tenant] -= c.Bytes
			latest[tenant] = c.LastUse
		}
	})
}

func TestOnlyUnreadSurplusPinsGiveWayToARepeatedRead(t *testing.T) {
	candidates := []Candidate{
		{Class: Pinned, LastUse: 10}, {Class: Pinned, LastUse: 20, Surplus: true}, {Class: Pinned, LastUse: 60, Surplus: true},
	}
	repeated := NewDemand(Protected, Arrival{}, 0, Past{Known: true, Last: 50})
	for _, list := range [][]Candidate{candidates, Summarize(candidates, 0)} {
		if plan := repeated.Plan(list, Situation{}); len(plan) != 1 || plan[0].LastUse != 20 {
			t.Errorf("a repeated read evicts %v", plan)
		}
	}
	for _, d := range []Demand{NewDemand(Protected, Arrival{}, 0, Past{}), NewDemand(Pinned, Arrival{}, 0, Past{})} {
		if plan := d.Plan(candidates, Situation{}); len(plan) > 0 {
			t.Errorf("%+v evicts %v", d, plan)
		}
	}
}
