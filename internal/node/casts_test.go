package node

import (
	"testing"

	"github.com/shardwell/shardwell/internal/control"
	"github.com/shardwell/shardwell/internal/warm"
)

// What was evicted and is brought again is another broadcast, with one copy of the origin's.
func TestBroadcastsAreCountedFromAnEviction(t *testing.T) {
	t.Parallel()
	o := newOrigin(t, map[string][]byte{"large": randomBytes(4<<20, 1)})
	nodes := startCluster(t, o.URL(), 2, nil)
	spec := all()
	spec.EveryNode = true
	for round := range 3 {
		if rec := nodes[0].warmUp(t, spec); rec.State != warm.Done {
			t.Fatalf("%+v", rec)
		}
		st, err := nodes[1].Status(t.Context())
		if err != nil || len(st.Broadcasts) != 1 || st.Broadcasts[0].OriginCopies != 1 || st.Broadcasts[0].NodesDone != 2 {
			t.Errorf("round %d: %+v, %v", round, st.Broadcasts, err)
		}
		nodes[1].look(t, control.WarmEvict, spec)
	}
}
