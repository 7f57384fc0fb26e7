package dataset

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"
)

// However the directories grow, a node keeps what was admitted, and additions only within the total.
func TestGrowthKeepsToTheTotal(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const limit, total = 200, 750
		nodes := rapid.Int64Range(1, 5).Draw(t, "nodes")
		b := pinBudget{share: 1 / float64(nodes), fileBytes: 1 << 30, totalBytes: total, accounts: map[string]PinAccount{}}
		data := make(map[string]pinnedData)
		var admitted int64
		for i := range rapid.IntRange(1, 8).Draw(t, "users") {
			d := pinnedData{rapid.Int64Range(0, limit).Draw(t, "admitted"), rapid.Int64Range(0, 300).Draw(t, "added")}
			owner := fmt.Sprint("user/", i+1)
			data[owner] = d
			b.accounts[owner] = PinAccount{UsedBytes: d.admitted * nodes, LimitBytes: limit * nodes}
			admitted += d.admitted
		}
		var kept int64
		extents := b.extents(data)
		for owner, d := range data {
			own := d.within(extents[owner])
			if own < d.admitted || own > min(maxPinSkew, nodes)*limit {
				t.Fatalf("%s keeps %d of %+v", owner, own, d)
			}
			kept += own
		}
		if kept > max(total, admitted) {
			t.Fatalf("%d bytes stay pinned, of which %d were admitted", kept, admitted)
		}
	})
}

func TestGrowthWithoutModificationTimesKeepsToTheTotal(t *testing.T) {
	b := pinBudget{share: 1, totalBytes: 750, accounts: map[string]PinAccount{"user/0": {1, 1000}, "user/9": {200, 200}}}
	data := map[string]pinnedData{RootTenant: {admitted: 100}, "user/9": {admitted: 200}}
	for i := range 4 {
		owner := fmt.Sprint("user/", i+1)
		b.accounts[owner] = PinAccount{UsedBytes: 1, LimitBytes: 200}
		data[owner] = pinnedData{admitted: 180}
	}
	if got := fmt.Sprint(b.extents(data)); got != fmt.Sprint(map[string]pinExtent{"user/1": noFiles}) {
		t.Errorf("got %s, want one of the grown pins to give way", got)
	}
}
