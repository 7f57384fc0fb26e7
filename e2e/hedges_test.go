package e2e_test

import (
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// The other tests set hedges aside, and this one counts every request and byte. A third of the downloads are late, which
// is more than the nodes may hedge. The limit thus decides the result, however many more a busy machine delays.
func TestCostOfHedges(t *testing.T) {
	const nodes, files, size, readers = 2, 400, 20_000, 32
	const burstPerNode = 8
	m := origin.NewMemory()
	objects := putInMemory(m, "d/", files, size)
	c := start(t, cluster.Options{Nodes: nodes, Origin: origin.Options{Store: m}})
	c.Origin.DelayHedges(0)
	var downloads atomic.Int64
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op != origin.OpGet || r.Hedge {
			return nil
		}
		n := downloads.Add(1)
		switch {
		case n == 1: // needs a hedge on a machine of any speed
			return &origin.Fault{Hang: t.Context().Done()}
		case n%3 == 0:
			return &origin.Fault{Delay: time.Second}
		}
		return nil
	})
	dir := mountOn(t, c.Nodes[0], "s3://"+bucket)
	var reads errgroup.Group
	reads.SetLimit(readers)
	for key, want := range objects {
		reads.Go(func() error { return dataset.CompareFile(filepath.Join(dir, key), want) })
	}
	must(t, reads.Wait())
	waitFor(t, "the origin has recorded all requests", func() bool { return c.Origin.Open() == 0 })

	all := c.Origin.Requests()
	hedges := len(all.Where(func(r origin.Request) bool { return r.Hedge }))
	limit := len(all)/10 + nodes*burstPerNode
	t.Logf("%d hedges, at most %d allowed; %v", hedges, limit, all)
	if hedges == 0 || hedges > limit {
		t.Errorf("%d of %d requests were hedges, want 1 to %d", hedges, len(all), limit)
	}
	if most := int64(files+limit) * size; all.Bytes() > most {
		t.Errorf("the origin sent %d bytes, want at most %d; sent again: %q", all.Bytes(), most, head(all.Twice(), 5))
	}
}
