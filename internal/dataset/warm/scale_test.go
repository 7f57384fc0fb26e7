package warm

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
)

var (
	smallCluster = flag.Int("small-cluster", 12, "nodes in the baseline of TestMountStormCostPerNode")
	largeCluster = flag.Int("large-cluster", 48, "nodes in the comparison of TestMountStormCostPerNode")
)

// All nodes do the control-plane work of a mount within 100 ms: they claim a dataset.
// For a large cluster, run it with -small-cluster=50 -large-cluster=1250.
func TestMountStormCostPerNode(t *testing.T) {
	shorttest.Skip(t)
	for _, datasets := range []int{1, 8} {
		smallMean, smallMax := mountStorm(t, *smallCluster, datasets)
		largeMean, largeMax := mountStorm(t, *largeCluster, datasets)
		t.Logf("RPCs per node: datasets=%d mean=%.2f,%.2f max=%d,%d", datasets, smallMean, largeMean, smallMax, largeMax)
		if largeMean > 2*smallMean {
			t.Errorf("%d datasets: the cost per node grew from %.1f to %.1f RPCs", datasets, smallMean, largeMean)
		}
	}
}

// mountStorm returns the mean and the maximum of the RPCs that a node sends and receives.
func mountStorm(t *testing.T, size, datasets int) (mean float64, most int64) {
	withCluster(t, size, nil, func(t *testing.T, c *testCluster) {
		for _, n := range c.Nodes {
			n.Sent.Store(0)
			n.Received.Store(0)
		}
		r := rand.New(rand.NewPCG(1, 1))
		for i, n := range c.Nodes {
			ds := evict.Dataset{Origin: "https://o", Bucket: "b", Prefix: fmt.Sprint(i%datasets, "/")}
			time.AfterFunc(time.Duration(r.IntN(100))*time.Millisecond, func() {
				n.Policy.Registry.Claim(t.Context(), dataset.Rule{Dataset: ds})
			})
		}
		time.Sleep(10 * time.Second)
		for _, n := range c.Nodes {
			calls := n.Sent.Load() + n.Received.Load()
			mean, most = mean+float64(calls)/float64(size), max(most, calls)
			for i := range datasets {
				obj := object("b", fmt.Sprint(i, "/k"), 1)
				class, _ := n.Policy.Classify(obj, obj.ID())
				expect(t, obj.Key+" on "+n.ID, class, "protected")
			}
		}
	})
	return mean, most
}
