package cluster

import (
	"math"
	"testing"

	"github.com/shardwell/shardwell/peer/member"
)

func TestStampsBeginAtTheEarliestTime(t *testing.T) {
	var v View
	const notBegun = math.MaxInt64 // what a new member of version 0.8 advertises at first
	v.updateStamps([]member.Member{{StampsSince: notBegun}, {StampsSince: 7}, {StampsSince: 5}, {}})
	if since := v.StampsSince().UnixNano(); since != 5 {
		t.Errorf("got %d, want the earliest", since)
	}
}
