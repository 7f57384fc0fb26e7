package node

import (
	"testing"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/report"
)

// The small file reaches the same nodes, and is not listed.
func TestBroadcastsAreCountedFromAnEviction(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	o := newOrigin(t, map[string][]byte{"large": randomBytes(4<<20, 1), "small": randomBytes(20_000, 2)})
	nodes := startCluster(t, o.URL(), 3, nil)
	spec := &warm.Target{Sources: wholeBucket, EveryNode: true}
	for round := range 3 {
		nodes[0].warmUp(t, spec, warm.PhaseCached)
		var st *report.Status
		var err error
		until(t, "all members respond in time", func() bool {
			st, err = nodes[1].Status(t.Context())
			return err != nil || len(st.Unresponsive) == 0
		})
		if err != nil || len(st.Broadcasts) != 1 || st.Broadcasts[0].OriginCopies != 1 || st.Broadcasts[0].NodesDone != 3 {
			t.Errorf("round %d: %+v, %v", round, st.Broadcasts, err)
		}
		nodes[1].apply(t, warm.Evict, spec)
	}
}
