// Package datasettest runs dataset registries on an in-memory cluster with simulated caches. Use it
// inside a testing/synctest bubble.
package datasettest

import (
	"context"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

// The simulated caches use 1 MiB chunks, stripe objects above two chunks and take FetchTime per chunk.
const (
	ChunkBytes = 1 << 20
	FetchTime  = 10 * time.Millisecond
)

// A Cluster is a set of nodes and a simulated origin.
type Cluster struct {
	*rpctest.Cluster
	Nodes       []*Node
	Layout      dataset.Layout
	OriginBytes atomic.Int64

	mu          sync.Mutex // guards the fields below and all stores
	originError func(chunk.Object) error
}

// A Node is a member with a running registry. It implements the cache interfaces of the pull and
// rebalance packages.
type Node struct {
	*rpctest.Node
	Overlay  *replicated.Overlay
	Policy   *dataset.Policy
	State    *State
	Capacity atomic.Int64 // bytes
	InUse    atomic.Bool  // while set, Evict removes nothing

	cluster *Cluster
	chunks  map[chunk.Object][]uint32
	used    int64
}

// New starts a cluster of size nodes. Node i is in zones[i], and any further nodes have no zone. The caller must close
// it.
func New(size int, zones ...string) *Cluster {
	c := &Cluster{Cluster: rpctest.New(size), originError: func(chunk.Object) error { return nil }}
	c.Layout = dataset.Layout{
		ChunkBytes: ChunkBytes, BlockBytes: ChunkBytes / 8,
		StripeThreshold: 2 * ChunkBytes,
		Ring:            c.History,
	}
	members := c.Members()
	for i, zone := range zones {
		members[i].Zone = zone
	}
	c.SetMembers(members)
	for _, n := range c.Cluster.Nodes {
		c.Nodes = append(c.Nodes, c.NewNode(n, new(State)))
	}
	return c
}

// HeapBytes is the heap limit of each simulated node. It determines the size of the node's replicated tables.
const HeapBytes = 64 << 20

// NewNode starts a registry on a member, with an empty cache.
func (c *Cluster) NewNode(member *rpctest.Node, state *State) *Node {
	n := &Node{
		Node:    member,
		State:   state,
		Overlay: replicated.NewOverlay(member.Endpoint, c.History.Current),
		cluster: c,
		chunks:  make(map[chunk.Object][]uint32),
	}
	n.Capacity.Store(1 << 40)
	layout := c.Layout
	if m := c.History.Current().Member(n.ID); m != nil {
		layout.Zone = m.Zone
	}
	n.Policy = &dataset.Policy{
		Self:   n.ID,
		Layout: layout,
		Registry: dataset.NewRegistry(dataset.Config{
			Zone: layout.Zone, Table: c.History.Current, Overlay: n.Overlay, State: state,
			Logger: slog.New(slog.DiscardHandler), Members: c.Members, PinShares: dataset.PinShares{User: 20},
		}),
		Stale: dataset.NewStaleVersions(n.Overlay, HeapBytes),
	}
	n.Go(n.Policy.Registry.Run)
	return n
}

// FailOrigin makes origin reads return the result of fail. Calls to fail are serialized.
func (c *Cluster) FailOrigin(fail func(chunk.Object) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.originError = fail
}

// Copies returns the IDs of the live nodes that store a chunk.
func (c *Cluster) Copies(obj chunk.Object, index uint32) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.copies(obj, index)
}

func (c *Cluster) copies(obj chunk.Object, index uint32) (ids []string) {
	for _, n := range c.Nodes {
		if m := c.History.Current().Member(n.ID); m != nil && dataset.Alive(m) &&
			slices.Contains(n.chunks[obj], index) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// Used returns the stored bytes.
func (n *Node) Used() int64 {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	return n.used
}

// Available reports the node's whole capacity as free space, regardless of what the node stores.
func (n *Node) Available(context.Context, []evict.Dataset) []dataset.Room {
	room := dataset.MemoryRoom(n.Capacity.Load(), 1)
	room.Spare.Bytes = room.Free.Bytes - n.Used()
	return []dataset.Room{room}
}

// HasSpace reports whether the given number of additional bytes fits within the node's capacity.
func (n *Node) HasSpace(_ chunk.Object, bytes int64) bool { return n.Used()+bytes <= n.Capacity.Load() }

// Concurrency always returns 1, as [dataset.Store.Concurrency] would on a slow link.
func (n *Node) Concurrency(chunk.Object, chunk.Identity) int { return 1 }

// Missing returns the subset of chunks that the node does not store.
func (n *Node) Missing(obj chunk.Object, chunks []uint32) ([]uint32, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(chunks),
		func(index uint32) bool { return slices.Contains(n.chunks[obj], index) }), nil
}

// Fetch stores a chunk. It reads the origin unless a live node has a copy.
func (n *Node) Fetch(_ context.Context, obj chunk.Object, index uint32, a evict.Arrival, id chunk.Identity) error {
	if a.Cause == evict.Move && !n.HasSpace(obj, n.cluster.Layout.SizeOf(obj, index)) {
		return cache.ErrNoSpace
	}
	time.Sleep(FetchTime)
	c, size := n.cluster, n.cluster.Layout.SizeOf(obj, index)
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.Contains(n.chunks[obj], index) {
		return nil
	}
	if len(c.copies(obj, index)) == 0 {
		if err := c.originError(obj); err != nil {
			return err
		}
		c.OriginBytes.Add(size)
	}
	if n.used+size > n.Capacity.Load() {
		return cache.ErrNoSpace
	}
	n.chunks[obj] = append(n.chunks[obj], index)
	n.used = n.used + size
	return nil
}

// Keep does nothing, because the simulated cache never evicts.
func (n *Node) Keep(chunk.Object, evict.Arrival) {}

// LastRead returns the current time.
func (n *Node) LastRead(chunk.Object) time.Time { return time.Now() }

// AwaitDisk returns false, because the simulated cache has no disk.
func (n *Node) AwaitDisk(context.Context, chunk.Object) bool { return false }

// Evict removes obj, unless InUse is set. In either case, it returns the number of bytes that were stored.
func (n *Node) Evict(obj chunk.Object) (int64, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	size := n.cluster.Layout.SizeOf(obj, n.chunks[obj]...)
	if !n.InUse.Load() {
		n.used -= size
		delete(n.chunks, obj)
	}
	return size, nil
}

// Walk calls visit for each stored object whose ring key satisfies want. It also visits every object whose chunks are
// spread across nodes.
func (n *Node) Walk(_ context.Context, want func(ring.Key) bool, visit func(chunk.Object) error) (int64, error) {
	n.cluster.mu.Lock()
	objects := slices.Collect(maps.Keys(n.chunks))
	n.cluster.mu.Unlock()
	for _, obj := range objects {
		if obj.Size <= n.cluster.Layout.StripeThreshold && !want(ring.KeyOfObject(obj.ID())) {
			continue
		}
		if err := visit(obj); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

// State is a [replicated.StateStore] in memory.
type State struct {
	Gate  chan struct{} // if set, writes wait until it is closed
	files sync.Map
}

// ReadState implements [replicated.StateStore].
func (s *State) ReadState(name string, _ int64) ([]byte, error) {
	if data, ok := s.files.Load(name); ok {
		return data.([]byte), nil
	}
	return nil, fs.ErrNotExist
}

// WriteState implements [replicated.StateStore].
func (s *State) WriteState(name string, data []byte) error {
	if s.Gate != nil {
		<-s.Gate
	}
	s.files.Store(name, data)
	return nil
}
