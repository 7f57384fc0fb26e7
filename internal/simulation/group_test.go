package simulation

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	groupNodes = 8
	// chunkBlocks is that of the default geometry. The rule for slow relays counts blocks.
	chunkBlocks = chunk.DefaultChunkBytes / chunk.DefaultBlockBytes
)

// A groupRestore is the scenario of the broadcast benchmarks in e2e/bench. All nodes read the same cold files
// in order, and the origin has one link like theirs.
type groupRestore struct {
	mbit     float64
	shards   int
	shardMiB int64
	striped  bool
	stagger  time.Duration // between the first start and the last

	slowShare float64 // of the link's rate, that one node has; 0 if none is slow
	slowNode  int     // its index in ownerLast
}

// ownerLast returns the nodes with the owner of the object's first chunk at the end.
func (c *cluster) ownerLast(o chunk.Object) []*node {
	i := slices.IndexFunc(c.nodes, func(n *node) bool { return n.owns(o, o.ID(), 0) })
	return slices.Concat(c.nodes[i+1:], c.nodes[:i+1])
}

// run returns the efficiency of the healthy nodes, timed from the last start, and the origin copies until then.
func (r groupRestore) run(t *testing.T) (efficiency, copies float64) {
	opts := gpuCluster(groupNodes)
	opts.chunkBlocks = chunkBlocks
	opts.linkRate = r.mbit * 1e6 / 8
	opts.originRate = opts.linkRate
	opts.originLatency = 2 * time.Millisecond
	if r.striped {
		opts.stripeThreshold = 0
	}
	simulate(t, opts, func(c *cluster) {
		files := c.put("model", r.shards, r.shardMiB*mib)
		healthy := c.ownerLast(files[0])
		if r.slowShare > 0 {
			slow := healthy[r.slowNode]
			healthy = slices.Delete(healthy, r.slowNode, r.slowNode+1)
			slow.host.up.setRate(r.slowShare * opts.linkRate)
			slow.host.down.setRate(r.slowShare * opts.linkRate)
			go c.read([]*node{slow}, files...) // until the cluster stops
		}
		times := c.run(healthy, func(n *node) error {
			time.Sleep(r.stagger * time.Duration(slices.Index(healthy, n)) / time.Duration(len(healthy)-1))
			return n.readFiles(files)
		})
		efficiency = c.efficiency([]time.Duration{slices.Max(times) - r.stagger}, files...)
		copies = c.originCopies(files...)
	})
	return efficiency, copies
}

func (r groupRestore) check(t *testing.T, minEfficiency, maxCopies float64) {
	t.Helper()
	efficiency, copies := r.run(t)
	t.Logf("%+v: efficiency %.3f, origin copies %.3f", r, efficiency, copies)
	if efficiency < minEfficiency || copies > maxCopies {
		t.Errorf("want an efficiency of at least %.2f and at most %.2f copies", minEfficiency, maxCopies)
	}
}

func TestShardsContinueOneBroadcast(t *testing.T) {
	shorttest.Skip(t)
	groupRestore{mbit: 150, shards: 4, shardMiB: 288, striped: true}.check(t, 0.82, 1.02)
	groupRestore{mbit: 150, shards: 4, shardMiB: 288}.check(t, 0.7, 1.02)
}

func TestLongBroadcastKeepsItsRate(t *testing.T) {
	shorttest.Skip(t)
	groupRestore{mbit: 50, shards: 1, shardMiB: 2048, striped: true}.check(t, 0.9, 1.02)
}

func TestRelaysThatStartLateAreUsed(t *testing.T) {
	shorttest.Skip(t)
	groupRestore{mbit: 150, shards: 1, shardMiB: 576, stagger: 5 * time.Second}.check(t, 0.78, 1)
}

// The slow node has up to about a third of a link, as in docs/limitations.md. Closer to the detector's threshold of one
// half, a verdict is a matter of chance: at this rate, a test of the link counts between 14 and 18 blocks.
func TestSlowNodeDelaysOnlyItself(t *testing.T) {
	shorttest.Skip(t)
	forSeeds(t, 8, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		r := groupRestore{mbit: 150, shards: 1, shardMiB: 768, striped: seed%2 == 0, slowShare: 0.05 + 0.3*rng.Float64()}
		if r.striped {
			r.slowNode = rng.IntN(groupNodes)
			r.check(t, 0.72, 1.25) // its own chunks may be read again
		} else {
			r.slowNode = rng.IntN(groupNodes - 1) // TestSickOwnerDoesNotSlowARestore covers the owner
			r.check(t, 0.72, 1)
		}
	})
}

// A chunk takes four seconds although the links are idle, so the window must grow far beyond one turn of the relays.
func TestBroadcastFromSlowResponses(t *testing.T) {
	shorttest.Skip(t)
	opts := gpuCluster(4)
	opts.chunkBlocks = chunkBlocks
	opts.linkRate = 25e9 / 8
	opts.streamRate = 2e6
	simulate(t, opts, func(c *cluster) {
		if took := slices.Max(c.read(c.nodes, c.put("model", 1, 2*gib)...)); took > 30*time.Second {
			t.Errorf("the restore took %v", took)
		}
	})
}

// The link carries more during an origin request than fits in memory, and more than the disk can write.
func TestSlowDisksDoNotLimitARestore(t *testing.T) {
	shorttest.Skip(t)
	opts := gpuCluster(groupNodes)
	opts.linkRate = 25e9 / 8
	opts.diskRate = opts.linkRate / 4
	opts.memory = 2 * gib
	simulate(t, opts, func(c *cluster) {
		files := c.put("model", 4, 3*gib)
		efficiency := c.efficiency(c.read(c.nodes, files...), files...)
		copies := c.originCopies(files...)
		t.Logf("efficiency %.3f, origin copies %.3f", efficiency, copies)
		if efficiency < 0.5 || copies > 1.02 {
			t.Error("want twice the speed of a disk, with one copy")
		}
	})
}

// The origin is slow, so that the relay is already being watched when the disk pauses. The other node may avoid the
// reader, which forwards nothing meanwhile.
func TestReaderWithAPausedDiskBlamesNobody(t *testing.T) {
	shorttest.Skip(t)
	forSeeds(t, 10, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		opts := shardCluster(3, 2000)
		opts.memory = 128 * mib
		opts.streamRate = 8e6
		simulate(t, opts, func(c *cluster) {
			o := c.put("model", 1, 64*mib)[0]
			reader := c.ownerLast(o)[rng.IntN(2)]
			start := time.Duration(rng.Int64N(int64(time.Second)))
			time.AfterFunc(start, func() { reader.host.drives[0].writes.pause(2 * time.Second) })
			c.run(c.nodes, func(n *node) error { return n.store(o) })
			if ids := c.excluded(); slices.ContainsFunc(ids, func(id string) bool { return id != reader.id }) {
				t.Errorf("excluded %v after the disk of %s paused", ids, reader.id)
			}
		})
	})
}

// store waits until an object is on the node's disk, as the open of a model does.
func (n *node) store(o chunk.Object) error {
	f, err := n.cache.OpenAs(o, nodeIdentity)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.AwaitComplete(n.ctx)
}
