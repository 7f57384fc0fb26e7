package simulation

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer"
	"github.com/shardwell/shardwell/peer/member"
)

// The cluster grows in random waves and caches new files between them. Nothing is rebalanced.
func TestNewcomerFindsDataOfEveryWave(t *testing.T) {
	shorttest.Skip(t)
	forSeeds(t, 1, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		opts := gpuCluster(1 + random.IntN(3))
		opts.gossip = true
		simulate(t, opts, func(c *cluster) {
			var warm []chunk.Object
			for len(c.nodes) < 12 {
				files := c.put("wave-"+nodeID(len(c.nodes)), 40, 2*mib)
				c.read(c.nodes[len(c.nodes)-1:], files...)
				warm = append(warm, files...)
				c.add(1 + random.IntN(1<<random.IntN(4)))
				time.Sleep(time.Duration(3+random.IntN(10)) * time.Second)
			}
			before := c.originCopies(warm...)
			c.read(c.nodes[len(c.nodes)-1:], warm...)
			if share := c.originCopies(warm...) - before; share > 0.02 {
				t.Errorf("%.1f%% came from the origin again, want at most 2%%", 100*share)
			}
		})
	})
}

// A tenth of the nodes mount and read a striped file. The others send only what they own.
func TestOnlyReadersRelay(t *testing.T) {
	shorttest.Skip(t)
	const nodes = 80
	opts := gpuCluster(nodes)
	opts.stripeThreshold = 0
	simulate(t, opts, func(c *cluster) {
		members := slices.Clone(c.fixed.members.All())
		for i := range members {
			members[i].Datasets = member.NewDatasets(nil)
			if i < nodes/10 {
				members[i].Datasets = member.NewDatasets([]uint32{peer.DatasetHash(bucket, "model/")})
			}
		}
		c.fixed.members.(*peer.Directory).Set(members)
		time.Sleep(5 * time.Second)
		file := c.put("model", 1, gib)
		c.read(c.nodes[:nodes/10], file...)
		var sent, owned int64
		for _, n := range c.nodes[nodes/10:] {
			if received := n.transfer.ReceivedBytes.Load(); received > 0 {
				t.Errorf("%s does not read, but received %d bytes from peers", n.id, received)
			}
			sent += n.transfer.SentBytes.Load()
			owned += n.cache.Stats().FetchedBytes[cache.FromOrigin].Load()
		}
		// Until a chunk is known to be hot, its owner may send it to a few readers.
		ratio := float64(sent) / float64(owned)
		t.Logf("nodes that do not read sent %.2f times what they own", ratio)
		if ratio > 1.5 {
			t.Error("want at most 1.5")
		}
	})
}

func TestCrowdDoesNotConvergeOnOneNode(t *testing.T) {
	shorttest.Skip(t)
	const nodes = 400
	opts := gpuCluster(nodes)
	opts.memory = 160 * mib
	simulate(t, opts, func(c *cluster) {
		c.read(c.nodes, c.put("model", 1, 2*mib)...)
		if _, most := c.connections(); most > nodes/2 {
			t.Errorf("one node accepted %d connections from %d nodes", most, nodes)
		}
	})
}

// An autoscaler marks every node for removal while the job keeps running, so no member owns anything.
func TestOneOriginCopyWithoutOwners(t *testing.T) {
	opts := gpuCluster(6)
	opts.gossip = true
	simulate(t, opts, func(c *cluster) {
		warm := c.put("warm", 12, 2*mib)
		c.read(c.nodes[:1], warm...)
		for _, n := range c.nodes {
			c.check(n.membership.Group.SetLeaving(n.ctx, true))
			time.Sleep(2 * time.Second)
		}
		files := append(c.put("cold", 12, 2*mib), warm...)
		c.read(c.nodes, files...)
		if copies := c.originCopies(files...); copies > 1.05 {
			t.Errorf("%.2f origin copies, want at most 1.05", copies)
		}
	})
}
