package peer

import (
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
	"github.com/shardwell/shardwell/peer/slow"
)

func (c *cluster) wantStandIns(t *testing.T, want ...string) {
	t.Helper()
	got := slices.DeleteFunc(c.ids(), func(id string) bool { return !c.nodes[id].peers.StandsInFor("n0") })
	if !slices.Equal(got, want) {
		t.Errorf("%q stand in for the owner, want %q", got, want)
	}
}

func TestHealthyOwnerHasNoStandIn(t *testing.T) {
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		c.readAll(c.ids()...)
		c.wantStandIns(t)
	})
}

func TestStandInLastsWhileTheOwnerIsSick(t *testing.T) {
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		c.nodes["n0"].health.set(true, true)
		c.readAll(c.ids()...)
		c.wantStandIns(t, "n1")

		control := rpctest.New(1)
		defer control.Close()
		zone, err := ring.Build(nil, []ring.Member{{ID: "n0"}, {ID: "n1"}, {ID: "n2"}})
		if err != nil {
			t.Fatal(err)
		}
		table := &c.nodes["n1"].peers.Health().Slow
		overlay := replicated.NewOverlay(control.Nodes[0].Endpoint, control.History.Current)
		table.Share(overlay, func() *ring.Table { return zone })
		ended := make(chan struct{})
		go c.nodes["n1"].peers.ExpireStandIns(t.Context(), func() { close(ended) })

		table.Exclude(&slow.Exclusion{Member: "n0", Scope: string(slow.AllReads), Cause: slow.Link})
		time.Sleep(standInTime + 2*standInCheckInterval) // the exclusion has ended, and the next may follow
		c.wantStandIns(t, "n1")
		within(t, standInTime, func() { <-ended })
		c.wantStandIns(t)
	})
}
