package peer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/peer/mtls"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/transfer"
)

// small has chunks of eight 64 KiB blocks.
var small = chunk.Geometry{ChunkBytes: 512 << 10, BlockBytes: 64 << 10}

// origin is a fake origin that counts requests.
type origin struct {
	data  []byte
	err   error                           // returned instead of data
	delay func(ctx context.Context) error // called before each block
	hang  func(ctx context.Context) error // replaces metadata responses

	mu       sync.Mutex
	reads    map[uint32]int // per block
	heads    int
	accesses []chunk.Access // one entry per request
}

func (o *origin) record(a chunk.Access) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.accesses = append(o.accesses, a)
}

func (o *origin) block(ctx context.Context, index uint32) ([]byte, error) {
	if o.delay != nil {
		if err := o.delay(ctx); err != nil {
			return nil, err
		}
	}
	if o.err != nil {
		return nil, fmt.Errorf("get: %w", o.err)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.reads[index]++
	off, n := small.Bytes(int64(len(o.data)), chunk.Span{First: index, Count: 1})
	return o.data[off : off+n], nil
}

// copies returns the largest read count of any block and the total.
func (o *origin) copies() (most, total int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, n := range o.reads {
		most = max(most, n)
		total += n
	}
	return most, total
}

// A flight is a fetch that concurrent requests share.
type flight struct {
	level chunk.Level // guarded by node.mu
	done  chan struct{}
	err   error // set before done is closed
}

// A node is a minimal cache on top of Peers and Server. It never evicts.
type node struct {
	deferredCost atomic.Int64

	id          string
	health      *fakeHealth
	origin      *origin
	object      chunk.Object
	peers       *Peers
	server      *Server
	stop        func()
	corrupt     func(*chunk.BlockRef) // modifies outgoing blocks
	latency     time.Duration         // of each response
	catchUpTime time.Duration         // until the ring has the known members
	dropCorrupt bool                  // drop blocks that are reported corrupt
	beforeSend  func(ctx context.Context, index uint32) error
	ctx         context.Context // parent of all flights
	end         func()
	promotions  atomic.Int32
	running     sync.WaitGroup

	mu       sync.Mutex
	have     map[uint32][]byte
	arrived  chan struct{}      // closed and replaced when a block arrives
	flights  map[uint32]*flight // by chunk
	suspects []uint32
}

// read reads a chunk as a local reader.
func (n *node) read(ctx context.Context, index uint32) ([]byte, error) {
	span := small.ChunkSpan(n.object.Size, index)
	var out []byte
	for b := span.First; b < span.End(); b++ {
		data, err := n.get(ctx, chunk.Request{Object: n.object, ID: n.object.ID(), Span: span}, b)
		if err != nil {
			return nil, err
		}
		out = append(out, data...)
	}
	return out, nil
}

// get waits for one block, starting a flight if needed.
func (n *node) get(ctx context.Context, req chunk.Request, b uint32) ([]byte, error) {
	for {
		n.mu.Lock()
		data, came := n.have[b], n.arrived
		if data != nil {
			n.mu.Unlock()
			return data, nil
		}
		f := n.flights[small.ChunkOf(b)]
		if f != nil && req.From != "" && f.level >= req.Level {
			f = nil
		}
		if f == nil {
			if req.OnlyIfCached {
				n.mu.Unlock()
				return nil, chunk.ErrNotCached
			}
			f = n.startFlight(req)
		}
		n.mu.Unlock()
		select {
		case <-came:
		case <-f.done:
			n.mu.Lock()
			data := n.have[b]
			n.mu.Unlock()
			if data == nil && f.err != nil {
				return nil, f.err
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// startFlight fetches the missing blocks of req. The caller holds n.mu.
func (n *node) startFlight(req chunk.Request) *flight {
	index := small.ChunkOf(req.Span.First)
	span := req.Span
	f := &flight{level: n.peers.Level(req), done: make(chan struct{})}
	if req.From != "" {
		f.level = min(f.level, req.Level-1)
	}
	req.Level = f.level
	n.flights[index] = f
	n.running.Go(func() {
		ctx, cancel := context.WithTimeout(n.ctx, 5*time.Minute)
		defer cancel()
		f.err = n.fetch(ctx, f, req, span)
		n.mu.Lock()
		if n.flights[index] == f {
			delete(n.flights, index)
		}
		n.mu.Unlock()
		close(f.done)
	})
	return f
}

func (n *node) CachedBlocks(_ chunk.Object, _ chunk.ObjectID, s chunk.Span) (count uint32) {
	for b := s.First; b < s.End(); b++ {
		if n.holds(b) {
			count++
		}
	}
	return count
}

func (n *node) Promote(chunk.ObjectID, chunk.Span) { n.promotions.Add(1) }

// fetch tries the peers and then the origin.
func (n *node) fetch(ctx context.Context, f *flight, req chunk.Request, span chunk.Span) error {
	for n.holds(span.First) && span.Count > 0 {
		span.First++
		span.Count--
	}
	if span.Count == 0 {
		return nil
	}
	req.Span = span
	err := n.peers.Fetch(ctx, req, func(b chunk.Block) error {
		n.store(b.Index, bytes.Clone(b.Data))
		return nil
	})
	if !errors.Is(err, chunk.ErrNotCached) {
		return err
	}
	n.mu.Lock()
	f.level = chunk.LevelOrigin
	n.mu.Unlock()
	n.origin.record(req.Access)
	for b := span.First; b < span.End(); b++ {
		if n.holds(b) {
			continue
		}
		data, err := n.origin.block(ctx, b)
		if err != nil {
			return err
		}
		n.store(b, data)
	}
	return nil
}

func (n *node) holds(block uint32) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.have[block] != nil
}

func (n *node) store(index uint32, data []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.have[index] = data
	close(n.arrived)
	n.arrived = make(chan struct{})
}

func (n *node) ServeBlocks(ctx context.Context, req chunk.Request, send func(chunk.BlockRef) error) (err error) {
	time.Sleep(n.latency)
	var lacking error
	leave := !req.OnlyIfCached && n.health.Unreachable(objstore.Bucket{}) // mirrors package cache
	if leave {
		req.OnlyIfCached, req.Level = true, chunk.LevelOwner
		defer func() {
			if errors.Is(err, chunk.ErrNotCached) {
				err = chunk.ErrOriginUnreachable
			}
		}()
	}
	for b := req.Span.First; b < req.Span.End(); b++ {
		data, err := n.get(ctx, req, b)
		switch {
		case req.OnlyIfCached && errors.Is(err, chunk.ErrNotCached):
			lacking = err
			continue
		case err != nil:
			return err
		}
		if n.beforeSend != nil {
			if err := n.beforeSend(ctx, b); err != nil {
				return err
			}
		}
		off := int64(b) * small.BlockBytes // the checksum is that of the origin's data
		p := chunk.BlockRef{Index: b, Len: len(data), CRC: chunk.Checksum(n.origin.data[off : off+int64(len(data))]), Data: data}
		if n.corrupt != nil {
			n.corrupt(&p)
		}
		if err := send(p); err != nil {
			return err
		}
	}
	return lacking
}

func (n *node) Suspect(_ chunk.ObjectID, block uint32) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.suspects = append(n.suspects, block)
	if n.dropCorrupt {
		delete(n.have, block)
	}
}

// Head falls back to the origin and reports this node's ID as the ETag.
func (n *node) Head(ctx context.Context, a chunk.Access, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	info, age, err := n.peers.Head(ctx, a, q, key)
	if !errors.Is(err, chunk.ErrNotCached) {
		return info, age, err
	}
	n.origin.record(a)
	if n.origin.hang != nil {
		return info, 0, n.origin.hang(ctx)
	}
	n.origin.mu.Lock()
	defer n.origin.mu.Unlock()
	n.origin.heads++
	if n.origin.err != nil {
		return objstore.Info{}, time.Second, n.origin.err
	}
	return objstore.Info{Key: key, Size: 7, ETag: n.id}, time.Second, nil
}

func (n *node) List(ctx context.Context, a chunk.Access, q objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	page, age, err := n.peers.List(ctx, a, q, req)
	if !errors.Is(err, chunk.ErrNotCached) {
		return page, age, err
	}
	n.origin.record(a)
	if n.origin.hang != nil {
		return page, 0, n.origin.hang(ctx)
	}
	n.origin.mu.Lock()
	defer n.origin.mu.Unlock()
	n.origin.heads++
	return objstore.Page{Objects: []objstore.Info{{Key: req.Prefix + "\xff", Size: 1, ETag: n.id, ModTime: time.Unix(5, 6)}},
		Prefixes: []string{req.Prefix + "d/"}, Next: "\xfe" + req.Token}, 2 * time.Second, nil
}

// A cluster is a set of in-process nodes. By default n0 owns everything, with successors n1, n2 and
// so on.
type cluster struct {
	t        *testing.T
	net      *network
	origin   *origin
	object   chunk.Object
	members  *Directory
	rings    map[string]*fakeRing
	mu       sync.Mutex
	all      []*node          // including stopped nodes
	nodes    map[string]*node // written under mu by the test goroutine
	security transfer.Security
	table    func() *ring.Table // of the initial members
	logs     bytes.Buffer
}

func newCluster(t *testing.T, n, size int) *cluster {
	data := objstoretest.Bytes(uint64(size), size)
	bundle, err := mtls.Derive(mtls.PeerName, [][]byte{[]byte("0123456789abcdef0123456789abcdef")})
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, net: newNetwork(), origin: &origin{data: data, reads: map[uint32]int{}}, members: new(Directory),
		rings: map[string]*fakeRing{}, nodes: map[string]*node{}, security: transfer.Security{TLS: mtls.New(bundle)},
		object: chunk.Object{Origin: "https://s3.example.com", Bucket: "b", Key: "ckpt", ETag: "e", Size: int64(size)}}
	var all []Member
	var owners []string
	for i := range n {
		id := fmt.Sprintf("n%d", i)
		all = append(all, Member{ID: id, Addr: id + ":1"})
		owners = append(owners, id)
	}
	c.members.Set(all)
	c.table = sync.OnceValue(func() *ring.Table {
		var members []ring.Member
		for _, id := range owners {
			members = append(members, ring.Member{ID: id})
		}
		table, _ := ring.Build(nil, members) // the IDs are distinct
		return table
	})
	for _, id := range owners {
		c.rings[id] = &fakeRing{owners: owners}
		c.start(id)
	}
	return c
}

// start starts the node id with an empty cache.
func (c *cluster) start(id string) *node {
	c.t.Helper()
	n := &node{id: id, health: new(fakeHealth), origin: c.origin, object: c.object, have: map[uint32][]byte{}, arrived: make(chan struct{}), flights: map[uint32]*flight{}}
	n.ctx, n.end = context.WithCancel(context.Background())
	logger := slog.New(slog.NewTextHandler(&lockedWriter{w: &c.logs}, nil)).With("node", id)
	stats := new(transfer.Stats)
	client := transfer.NewClient(transfer.ClientConfig{Self: id, Geometry: small, Security: c.security, Dial: c.net.dialer(id), Stats: stats, Logger: logger})
	peers, err := New(Config{Self: id, Geometry: small, Ring: c.rings[id], Members: c.members, Transfer: client, Security: c.security,
		Dial: c.net.dialer(id), OriginHealth: n.health, Logger: logger})
	if err != nil {
		c.t.Fatal(err)
	}
	n.peers = peers
	endpoint := rpc.NewEndpoint(id, peers.Conn)
	peers.health.Slow.Share(replicated.NewOverlay(endpoint, c.table), c.table)
	srv, err := NewServer(ServerConfig{Self: id, Geometry: small, Blocks: n, Metadata: n, Members: c.members, Stats: peers.Stats(),
		Transfer: stats, Security: c.security, Logger: logger, Peers: peers, OriginHealth: n.health, Control: endpoint,
		CatchUp: func(context.Context) { time.Sleep(n.catchUpTime) },
	})
	if err != nil {
		c.t.Fatal(err)
	}
	n.server = srv
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	l := c.net.listen(id + ":1")
	go func() { done <- srv.Run(ctx, l) }()
	n.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			c.t.Errorf("%s: %v", id, err)
		}
		if err := peers.Close(); err != nil {
			c.t.Errorf("%s: %v", id, err)
		}
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes[id] = n
	c.all = append(c.all, n)
	return n
}

// shareSlowMembers has the nodes exchange their exclusions until the cluster stops.
func (c *cluster) shareSlowMembers() {
	for _, n := range c.nodes {
		n.running.Go(func() { n.peers.health.Slow.Run(n.ctx) })
	}
}

var logMu sync.Mutex

type lockedWriter struct{ w *bytes.Buffer }

func (l *lockedWriter) Write(p []byte) (int, error) {
	logMu.Lock()
	defer logMu.Unlock()
	return l.w.Write(p)
}

func (c *cluster) stop() {
	for _, n := range c.all {
		n.end()
	}
	for _, n := range c.all {
		n.running.Wait()
		n.stop()
	}
}

// readAll reads and verifies the object on the given nodes concurrently.
func (c *cluster) readAll(ids ...string) {
	c.t.Helper()
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Go(func() { c.readObject(id) })
	}
	wg.Wait()
}

func (c *cluster) readObject(id string) {
	c.t.Helper()
	c.mu.Lock()
	n := c.nodes[id]
	c.mu.Unlock()
	for i := range small.Chunks(c.object.Size) {
		got, err := n.read(context.Background(), i)
		if err != nil {
			c.t.Errorf("%s reads chunk %d: %v", id, i, err)
			return
		}
		off := int64(i) * small.ChunkBytes
		if !bytes.Equal(got, c.origin.data[off:min(off+small.ChunkBytes, c.object.Size)]) {
			c.t.Errorf("%s reads chunk %d: wrong data", id, i)
		}
	}
}

func (c *cluster) ids() []string {
	var ids []string
	for _, m := range c.members.All() {
		ids = append(ids, m.ID)
	}
	slices.Sort(ids)
	return ids
}

// wantCopies limits the origin reads per block and in total.
func (c *cluster) wantCopies(most, total int) {
	c.t.Helper()
	if m, n := c.origin.copies(); m > most || n > total {
		c.t.Errorf("origin sent a block %d times, %d blocks in all; want %d and %d", m, n, most, total)
	}
}

var _ net.Listener = (*pipeListener)(nil)

var asNode = chunk.Access{Identity: chunk.NodeIdentity}
