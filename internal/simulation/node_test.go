package simulation

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/internal/sizing"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer"
	peercluster "github.com/shardwell/shardwell/peer/cluster"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/transfer"
)

// originTimeout is the default of --origin-timeout.
const originTimeout = time.Minute

// A node is the read path of a daemon, wired as in internal/node.
type node struct {
	c      *cluster
	id     string
	zone   string
	host   *host
	log    *slog.Logger
	ctx    context.Context // canceled when the node starts to stop
	cancel func()
	stop   func() // as after SIGTERM; it waits, and may be called again

	membership *peercluster.View // nil without gossip
	view       view
	arena      *mem.Arena
	disk       disk
	origins    *objstore.Limiter
	transfer   transfer.Stats
	peers      *peer.Peers
	metadata   *meta.Cache
	cache      *cache.Cache
	server     *peer.Server
	endpoint   *rpc.Endpoint
	overlay    *replicated.Overlay
	loaders    *loaders // nil without options.loaders

	lacksCredentials atomic.Bool  // for the origin
	uploaded         atomic.Int64 // simulated bytes
}

func newNode(c *cluster, index int, v view) *node {
	h := &host{network: &c.network, ip: nodeIP(index), conns: map[*conn]struct{}{}}
	h.up.rate = c.linkRate
	h.down.rate = c.linkRate
	h.drives = make([]drive, max(1, c.drives))
	for i := range h.drives {
		h.drives[i].writes.rate = c.diskRate
		h.drives[i].reads.rate = c.diskReadRate
	}
	h.cpu.rate = c.cores
	h.listener = newListener(h)
	c.network.hosts.Store(h.ip, h)
	n := &node{c: c, id: nodeID(index), host: h, log: newLogger(nodeID(index)), view: v}
	n.disk.node = n
	if len(c.zones) > 0 {
		n.zone = c.zones[index%len(c.zones)]
	}
	if c.gossip {
		n.join()
	}
	n.build()
	n.start()
	return n
}

func (n *node) join() {
	c := n.c
	var err error
	n.membership, err = peercluster.New(member.Config{
		ID: n.id, Zone: n.zone, Transport: n.host.listenForGossip(), BindPort: gossipPort, PeerPort: peerPort,
		Join: []string{"seeds"}, Resolver: c, RestartGrace: member.DefaultRestartGrace,
		Geometry: c.geometry, StripeThreshold: c.scaled(c.stripeThreshold),
		ProtocolMin: peer.ProtocolMin, ProtocolMax: peer.ProtocolMax, Logger: n.log,
	})
	c.check(err)
	n.view = view{ring: n.membership.Ring, members: &n.membership.Directory, history: n.membership.Ring.History()}
}

func (n *node) build() {
	c, g := n.c, n.c.geometry
	var err error
	shares := sizing.Divide(c.memory)
	arenaBytes := shares.ArenaBytes
	mapped := func(bytes int64) int64 { return c.scaled(bytes) / blockBytes * int64(os.Getpagesize()) } // a page each
	n.arena, err = mem.NewGrowable(blockBytes, mapped(arenaBytes), mapped(shares.ExtraBytes))
	c.check(err)
	mounts := budget.New()
	mounts.SetLimit(budget.Memory, c.scaled(shares.MountBytes))
	perEndpoint, total := sizing.OriginRequests(int(arenaBytes / chunk.DefaultBlockBytes))
	n.origins = objstore.NewLimiter(cmp.Or(c.originRequests, perEndpoint), total)
	n.peers, err = peer.New(peer.Config{
		Self: n.id, Geometry: g, Ring: n.view.ring, Members: n.view.members, Dial: n.host.dial, Sleep: n.host.sleep,
		Transfer: transfer.NewClient(transfer.ClientConfig{
			Self: n.id, Geometry: g, Dial: n.host.dial, Buffers: n.arena, Stats: &n.transfer, Logger: n.log,
		}),
		CallTimeout: originTimeout, Logger: n.log,
	})
	c.check(err)
	n.endpoint = rpc.NewEndpoint(n.id, n.peers.Conn)
	n.overlay = replicated.NewOverlay(n.endpoint, n.view.history.Current)
	n.peers.Health().Slow.Share(n.overlay, n.view.history.Current)
	n.metadata, err = meta.New(meta.Config{
		Origins: n, Peers: n.peers, Timeout: originTimeout, Logger: n.log,
		MemoryBytes: mib, // the counters of the default size would not fit for thousands of nodes
	})
	c.check(err)
	cfg := cache.Config{
		Geometry: g, Disk: &n.disk, Arena: n.arena, Peers: n.peers, Level: n.peers.Level, Logger: n.log,
		Origin: &cache.OriginFetcher{Geometry: g, Origins: n, Arena: n.arena}, ProgressTimeout: originTimeout,
		Owns: n.owns, Lender: mounts.Open(budget.Admin).Cache(budget.Memory),
		LinkRate: float64(g.Scale(int64(c.linkRate))),
	}
	if n.membership != nil {
		cfg.OwnsPart = n.membership.Ring.OwnsPartOf
	}
	n.cache, err = cache.New(cfg)
	c.check(err)
	if c.loaders {
		n.loaders = newLoaders(n)
	}
	n.server, err = peer.NewServer(peer.ServerConfig{
		Self: n.id, Geometry: g, Blocks: n.cache, Metadata: n.metadata, Members: n.view.members,
		Peers: n.peers, Stats: n.peers.Stats(), Transfer: &n.transfer, Logger: n.log, Control: n.endpoint,
		Limits: transfer.ServerConfig{UploadedBytes: n.uploaded.Load},
	})
	c.check(err)
}

func (n *node) owns(o chunk.Object, id chunk.ObjectID, block uint32) bool {
	return n.peers.Owned(chunk.Request{Object: o, ID: id, Span: chunk.Span{First: block, Count: 1}})
}

// start runs the node. As in the daemon, the peer server outlasts the announcement of a stop.
func (n *node) start() {
	ctx, cancel := context.WithCancel(context.Background())
	serve, stopServing := context.WithCancel(context.Background())
	n.ctx = ctx
	n.cancel = cancel
	var gossip, server sync.WaitGroup
	report := func(err error) {
		if err != nil {
			n.c.t.Errorf("%s: %v", n.id, err)
		}
	}
	if n.membership != nil {
		gossip.Go(func() { report(n.membership.Group.Run(ctx)) })
	}
	gossip.Go(func() { n.peers.Health().Slow.Run(ctx) })
	if n.loaders != nil {
		gossip.Go(func() { n.loaders.run(ctx) })
	}
	server.Go(func() { report(n.server.Run(serve, n.host.listener)) })
	n.stop = func() {
		cancel()
		gossip.Wait()
		stopServing()
		server.Wait()
		n.endpoint.Close()
		n.cache.Close()
		n.metadata.Close()
		report(n.peers.Close())
		n.host.crash() // the process exits
	}
}

// crash ends the node without a word to the others.
func (n *node) crash() {
	n.host.crash()
	n.cancel()
	go n.stop()
}

// awaitMount waits until the daemon would let a mount start.
func (n *node) awaitMount() {
	if n.membership == nil {
		return
	}
	select {
	case <-n.membership.Group.Settled():
	case <-n.ctx.Done():
	}
}

// Open implements [objstore.Origins].
func (n *node) Open(_ context.Context, b objstore.Bucket, a chunk.Access) (objstore.Store, error) {
	if n.lacksCredentials.Load() || a.Identity == chunk.NoIdentity {
		return nil, objstore.ErrCredentials
	}
	return n.origins.Wrap(store{n}, b, "", nil), nil
}
