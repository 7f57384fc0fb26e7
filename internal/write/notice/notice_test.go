package notice

import (
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

func TestGeneration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(5)
		t.Cleanup(c.Close)
		joined := make(chan struct{})
		close(joined)
		var views []Bucket
		for _, n := range c.Nodes {
			s := New(Config{Joined: joined, Endpoint: n.Endpoint, Table: c.History.Current})
			views = append(views, s.Bucket(objstore.Bucket{Origin: "https://origin", Name: "checkpoints"}))
		}
		for i, view := range views {
			before := views[0].Generation(t.Context())
			if again := view.Generation(t.Context()); before == 0 || again != before {
				t.Errorf("generations %d and %d without a change", before, again)
			}
			view.Advance(t.Context())
			if views[0].Generation(t.Context()) == before {
				t.Errorf("the change on node %d is not visible", i)
			}
		}
	})
}
