package node

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/control"
	"github.com/shardwell/shardwell/internal/warm"
)

func TestBroadcasts(t *testing.T) {
	got := broadcasts([][]role{
		{{ID: "1", URI: "s3://b/a", Size: 100, Here: 100, Received: 100, Origin: 100, Sent: 100, Took: 10 * time.Second, Rate: 1},
			{ID: "2", URI: "s3://b/alone", Size: 100, Here: 50, Received: 50, Origin: 50}},
		{{ID: "1", URI: "s3://b/a", Size: 100, Here: 40, Received: 40, Sent: 20, Took: 10 * time.Second, Rate: 2},
			{ID: "3", URI: "s3://b/over", Size: 100, Here: 100, Received: 100, Sent: 100, Idle: time.Minute}},
		{{ID: "1", URI: "s3://b/a", Size: 100},
			{ID: "3", URI: "s3://b/over", Size: 100, Here: 100, Received: 100, Idle: time.Minute}},
	})
	if len(got) != 1 {
		t.Fatalf("%+v", got)
	}
	b := got[0]
	if b.Object != "s3://b/a" || b.NodesDone != 1 || b.NodesReceiving != 1 || b.BytesPerSecond != 3 || b.OriginCopies != 1 ||
		b.MaxOverMeanSent != 100.0*2/120 {
		t.Errorf("%+v", b)
	}
}

// Once all have it the rate is that of the whole.
func TestRateOfABroadcastThatIsDone(t *testing.T) {
	done := role{ID: "1", Size: 100, Here: 100, Received: 100, Sent: 50, Took: 10 * time.Second, Rate: 1}
	if got := broadcasts([][]role{{done}, {done}}); len(got) != 1 || got[0].BytesPerSecond != 20 {
		t.Errorf("%+v", got)
	}
}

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
