// Package rpctest connects rpc endpoints through gRPC on an in-memory network, with a shared
// membership view and fault injection. It works inside a testing/synctest bubble.
package rpctest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	bufferBytes     = 4 << 10 // small, so that thousands of connections fit in memory
	maxMessageBytes = 16 << 20
)

// A Cluster is a set of nodes that agree on their membership.
type Cluster struct {
	History *ring.History
	Nodes   []*Node // the initial nodes, with IDs n0, n1, ...

	mu      sync.Mutex
	byID    map[string]*Node
	members []member.Member
}

// A Node is one member of a Cluster.
type Node struct {
	ID       string
	Endpoint *rpc.Endpoint
	Sent     atomic.Int64 // calls to other members
	Received atomic.Int64 // calls from other members
	Frozen   atomic.Bool  // while set, incoming calls hang and outgoing calls fail

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	server *grpc.Server
	conn   *grpc.ClientConn // to this node, shared by all callers
}

// New starts a cluster of size nodes. The caller must close it.
func New(size int) *Cluster {
	c := &Cluster{History: ring.NewHistory(0), byID: make(map[string]*Node)}
	var members []member.Member
	for i := range size {
		n := c.Start(fmt.Sprint("n", i))
		c.Nodes = append(c.Nodes, n)
		members = append(members, member.Member{ID: n.ID, Name: n.ID, CapacityBytes: 1 << 40})
	}
	c.SetMembers(members)
	return c
}

// Start starts a node, or replaces a stopped one. It does not change the membership.
func (c *Cluster) Start(id string) *Node {
	n := &Node{ID: id}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.Endpoint = rpc.NewEndpoint(id, func(member string) (grpc.ClientConnInterface, error) {
		n.Sent.Add(1)
		c.mu.Lock()
		defer c.mu.Unlock()
		if to := c.byID[member]; to != nil && !n.Frozen.Load() && n.ctx.Err() == nil {
			return to.conn, nil
		}
		return nil, errors.New("unreachable")
	})
	listener := bufconn.Listen(bufferBytes)
	n.server = grpc.NewServer(grpc.StreamInterceptor(n.intercept), grpc.MaxRecvMsgSize(maxMessageBytes),
		grpc.ReadBufferSize(bufferBytes), grpc.WriteBufferSize(bufferBytes), n.Endpoint.ServerOption())
	n.tasks.Go(func() { _ = n.server.Serve(listener) })
	n.conn = must(grpc.NewClient(
		"passthrough:///"+id,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithReadBufferSize(bufferBytes),
		grpc.WithWriteBufferSize(bufferBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes)),
		grpc.WithContextDialer(
			func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }),
	))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byID[id] = n
	return n
}

// Members returns a copy of the membership.
func (c *Cluster) Members() []member.Member {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]member.Member(nil), c.members...)
}

// SetMembers replaces the membership and builds a ring with equal weights.
func (c *Cluster) SetMembers(members []member.Member) {
	var placed []ring.Member
	for _, m := range members {
		r := ring.Member{ID: m.ID, Zone: m.Zone, Rack: m.Rack, NoOwner: m.NoOwner || m.Draining}
		if m.State != member.Alive {
			r.State = ring.Restarting
		}
		placed = append(placed, r)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members = members
	c.History.Push(must(ring.Build(c.History.Current(), placed)))
}

// Update applies change to the member with the given ID.
func (c *Cluster) Update(id string, change func(*member.Member)) {
	members := c.Members()
	for i := range members {
		if members[i].ID == id {
			change(&members[i])
		}
	}
	c.SetMembers(members)
}

// Kill stops a node and marks it down.
func (c *Cluster) Kill(n *Node) {
	n.Stop()
	c.Update(n.ID, func(m *member.Member) { m.State = member.Down })
}

// Close stops all nodes. It must not run concurrently with Start.
func (c *Cluster) Close() {
	for _, n := range c.byID {
		n.Stop()
	}
}

// Go runs a background task until the node stops.
func (n *Node) Go(run func(context.Context)) {
	n.tasks.Go(func() { run(n.ctx) })
}

// Stop stops the node and waits for its tasks.
func (n *Node) Stop() {
	n.cancel()
	_ = n.conn.Close()
	n.server.Stop()
	n.Endpoint.Close()
	n.tasks.Wait()
}

func (n *Node) intercept(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	if n.Frozen.Load() {
		<-stream.Context().Done()
		return stream.Context().Err()
	}
	n.Received.Add(1)
	return handle(srv, stream)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
