package pinstore

import (
	"testing"

	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
)

func TestFailedNodesOfferPinsNoCapacity(t *testing.T) {
	table, err := ring.Build(nil, []ring.Member{{ID: "alive"}, {ID: "failed", State: ring.Restarting}})
	if err != nil {
		t.Fatal(err)
	}
	var members []member.Member
	for id, bytes := range map[string]int64{"alive": 1, "failed": 10, "in another zone": 100} {
		var m member.Member
		m.ID = id
		m.CapacityBytes = bytes
		members = append(members, m)
	}
	if bytes, owners := liveCapacity(table, members); bytes != 1 || owners != 1 {
		t.Errorf("%d owners have %d bytes, want only the live member", owners, bytes)
	}
}
