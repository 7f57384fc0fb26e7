package rebalance

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
)

const (
	testRate = datasettest.ChunkBytes // per second
	// linkTime is the time for which a chunk occupies its sender's link. It is a fifth of the latency.
	linkTime = datasettest.FetchTime / 5
)

var discard = slog.New(slog.DiscardHandler)

// A testCluster has a cached dataset and no origin. Each node has a view of its own.
type testCluster struct {
	*datasettest.Cluster
	t        *testing.T
	replicas int
	nodes    map[string]*testNode
	objects  []chunk.Object
	moved    atomic.Int64 // chunks
}

// A testNode fetches only from the source that a request names, over that node's link.
type testNode struct {
	*datasettest.Node
	cluster    *testCluster
	view       *ring.History
	puller     atomic.Pointer[pull.Service] // an upgrade replaces it
	rebalancer *Rebalancer
	link       chan struct{}
	walks      atomic.Int64
	refusals   atomic.Int64 // the next so many fetches find no room
	visits     atomic.Int64
}

func (n *testNode) Fetch(ctx context.Context, obj chunk.Object, index uint32, a evict.Arrival, id chunk.Identity) error {
	if n.refusals.Add(-1) >= 0 {
		return cache.ErrNoSpace
	}
	span := n.cluster.Layout.ChunkSpan(obj.Size, index)
	source := n.cluster.nodes[n.puller.Load().SourceOf(chunk.Request{Object: obj, ID: obj.ID(), Span: span})]
	if source == nil || source.Frozen.Load() || !source.has(obj, index) {
		return objstore.ErrUnavailable
	}
	if a.Cause != evict.Move || a.LastRead == 0 {
		n.cluster.t.Errorf("a migration arrives as %+v", a)
	}
	source.link <- struct{}{}
	time.Sleep(linkTime)
	<-source.link
	n.cluster.moved.Add(1)
	return n.Node.Fetch(ctx, obj, index, a, id)
}

func (n *testNode) Walk(ctx context.Context, want func(ring.Key) bool, visit func(chunk.Object) error) (int64, error) {
	n.walks.Add(1)
	return n.Node.Walk(ctx, want, func(obj chunk.Object) error {
		n.visits.Add(1)
		return visit(obj)
	})
}

func (n *testNode) has(obj chunk.Object, index uint32) bool {
	missing, _ := n.Missing(obj, []uint32{index})
	return len(missing) == 0
}

// evictCopies removes the objects of which the node's view assigns it nothing, as a full cache does.
func (n *testNode) evictCopies() {
	for _, obj := range n.cluster.objects {
		holds := func(index uint32) bool {
			return slices.Contains(n.cluster.holders(n.view.Current(), obj, index), n.ID)
		}
		if !slices.ContainsFunc(n.cluster.Layout.AllChunks(obj), holds) {
			_, _ = n.Evict(obj)
		}
	}
}

// A shape describes a test cluster. Nodes alternate between two racks.
type shape struct {
	owners, spares int // spares own nothing at first
	objects        int // of one to four chunks
	replicas       int
	noRate         bool // the default, in place of testRate
	remote         int  // owners in another zone, which must receive nothing
}

func withCluster(t *testing.T, s shape, test func(*testing.T, *testCluster)) {
	synctest.Test(t, func(t *testing.T) {
		zones := append(make([]string, s.owners+s.spares), slices.Repeat([]string{"remote"}, s.remote)...)
		c := &testCluster{Cluster: datasettest.New(len(zones), zones...), t: t, replicas: s.replicas}
		defer c.Close()
		members := c.Members()
		for i := range members {
			members[i].Rack = fmt.Sprint(i % 2)
			members[i].NoOwner = i >= s.owners && zones[i] == ""
		}
		c.SetMembers(members)
		rule := dataset.Rule{Dataset: evict.Dataset{Origin: "https://o", Bucket: "b"}, Replicas: s.replicas}
		if err := c.Nodes[0].Policy.Registry.Replicate(t.Context(), []dataset.Rule{rule}, 100*time.Hour); err != nil {
			t.Fatal(err)
		}
		for i := range int64(s.objects) {
			size := (1 + i%4) * datasettest.ChunkBytes
			c.objects = append(c.objects, chunk.Object{Origin: "https://o", Bucket: "b", Key: fmt.Sprint(i), ETag: "e", Size: size})
		}
		c.nodes = make(map[string]*testNode)
		for _, n := range c.Nodes {
			c.nodes[n.ID] = c.newNode(n, s.noRate)
		}
		c.eachChunk(func(obj chunk.Object, index uint32) {
			for _, id := range c.holders(c.History.Current(), obj, index) {
				_ = c.nodes[id].Node.Fetch(t.Context(), obj, index, evict.Arrival{}, chunk.NodeIdentity)
			}
		})
		c.FailOrigin(func(chunk.Object) error { return objstore.ErrUnavailable })
		for _, n := range c.nodes {
			n.Go(n.rebalancer.Run)
		}
		test(t, c)
		c.checkPlacement("at the end")
		for _, n := range c.Nodes[s.owners+s.spares:] {
			if n.Used() > 0 {
				t.Errorf("%d bytes moved to %s, which is in another zone", n.Used(), n.ID)
			}
		}
	})
}

func (c *testCluster) newNode(base *datasettest.Node, noRate bool) *testNode {
	rate := int64(testRate)
	if noRate {
		rate = 0
	}
	n := &testNode{Node: base, cluster: c, view: ring.NewHistory(0), link: make(chan struct{}, 1)}
	n.view.Push(c.History.Current())
	n.Policy.Layout.Ring = n.view
	puller := pull.New(pull.Config{Health: health.New(health.Config{}), Endpoint: n.Endpoint, Policy: n.Policy, Store: n, MoveRate: rate})
	n.puller.Store(puller)
	n.rebalancer = New(Config{Pull: puller, Policy: n.Policy, Store: n, BytesPerSecond: rate, Logger: discard})
	return n
}

// change updates a member and shows that to all reachable nodes but the stale ones.
func (c *testCluster) change(id string, change func(*member.Member), stale ...string) {
	c.Update(id, change)
	for _, n := range c.nodes {
		if !slices.Contains(stale, n.ID) && c.History.Current().Member(n.ID).State == ring.Alive {
			n.view.Push(c.History.Current())
		}
	}
}

func joins(m *member.Member)  { m.NoOwner = false }
func drains(m *member.Member) { m.Draining = true }

// setState makes a node absent or brings it back with its cache.
func (c *testCluster) setState(id string, state member.State, stale ...string) {
	c.nodes[id].Frozen.Store(state != member.Alive)
	c.change(id, func(m *member.Member) { m.State = state }, stale...)
}

// drain drains a node and takes it away as soon as Drain returns.
func (c *testCluster) drain(id string, stale ...string) (last Progress) {
	leave := func(context.Context) error {
		c.change(id, drains, stale...)
		return nil
	}
	report := func(p Progress) error {
		last = p
		return nil
	}
	if err := c.nodes[id].rebalancer.Drain(c.t.Context(), leave, report); err != nil {
		c.t.Fatal(err)
	}
	c.setState(id, member.Down, stale...)
	return last
}

func (c *testCluster) eachChunk(visit func(chunk.Object, uint32)) {
	for _, obj := range c.objects {
		for index := range c.Layout.Chunks(obj.Size) {
			visit(obj, index)
		}
	}
}

func (c *testCluster) holders(table *ring.Table, obj chunk.Object, index uint32) []string {
	return dataset.LiveHolders(table.Zone(""), c.Layout.Key(obj, obj.ID(), index), c.replicas)
}

// checkPlacement fails unless each chunk is on all members that should hold it.
func (c *testCluster) checkPlacement(when string) {
	c.t.Helper()
	c.eachChunk(func(obj chunk.Object, index uint32) {
		holders := c.holders(c.History.Current(), obj, index)
		lacks := func(id string) bool { return !c.nodes[id].has(obj, index) }
		if len(holders) != c.replicas || slices.ContainsFunc(holders, lacks) {
			c.t.Fatalf("%s: chunk %d of %s is on %v, want %v", when, index, obj.Key, c.Copies(obj, index), holders)
		}
	})
}
