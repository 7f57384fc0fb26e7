package member

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member/membertest"
)

// A cluster is a set of members on an in-memory network.
type cluster struct {
	t     *testing.T
	net   *membertest.Network
	nodes []*node
	log   lockedBuffer

	// These apply to the members that start afterwards.
	wrap       func(memberlist.NodeAwareTransport) memberlist.Transport // may be nil
	changeTime time.Duration                                            // of each OnChange call
}

// A node is a member and the results of its OnChange calls.
type node struct {
	*Group
	cfg  Config
	addr netip.AddrPort
	stop context.CancelFunc
	done chan struct{}

	mu     sync.Mutex
	latest []Member
	calls  int
	tables int    // number of times table changed
	table  string // IDs and weights of the owners
}

type lockedBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.String()
}

func newCluster(t *testing.T) *cluster {
	seed := rand.Uint64()
	t.Logf("packet loss seed: %d", seed)
	return &cluster{t: t, net: membertest.New(seed, time.Millisecond)}
}

// config returns a configuration that joins the first node.
func (c *cluster) config(id string) Config {
	cfg := Config{
		ID: id, Name: "host-" + id, PeerPort: 7000, BindPort: membertest.Port,
		Keys:     [][]byte{bytes.Repeat([]byte{7}, 32)},
		Geometry: chunk.DefaultGeometry(), StripeThreshold: 1 << 30, ProtocolMin: 1, ProtocolMax: 1,
		Logger: slog.New(slog.NewTextHandler(&c.log, nil)),
	}
	if len(c.nodes) > 0 {
		cfg.Join = []string{c.nodes[0].addr.String()}
	}
	return cfg
}

func (c *cluster) start(cfg Config, addr netip.AddrPort) *node {
	c.t.Helper()
	n := &node{cfg: cfg, addr: addr, done: make(chan struct{})}
	transport := c.net.Listen(addr)
	cfg.Transport = transport
	if c.wrap != nil {
		cfg.Transport = c.wrap(transport)
	}
	changeTime := c.changeTime
	cfg.OnChange = func(list []Member) {
		time.Sleep(changeTime)
		n.onChange(list)
	}
	g, err := New(cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	n.Group = g
	ctx, cancel := context.WithCancel(context.Background())
	n.stop = cancel
	go func() {
		defer close(n.done)
		if err := g.Run(ctx); err != nil {
			c.t.Error(err)
		}
	}()
	return n
}

// add starts a member and appends it to c.nodes.
func (c *cluster) add(id string) *node {
	n := c.start(c.config(id), c.net.Addr())
	c.nodes = append(c.nodes, n)
	return n
}

func (c *cluster) addMany(count int) {
	for i := range count {
		c.add(fmt.Sprintf("id-%03d", i))
	}
}

func (c *cluster) stopAll() {
	for _, n := range c.nodes {
		n.stop()
	}
	for _, n := range c.nodes {
		<-n.done
	}
	// Advance simulated time so that memberlist's goroutines exit before the test returns.
	time.Sleep(time.Minute)
}

// crash stops a member without announcing it.
func (n *node) crash() {
	_ = n.transport.NodeAwareTransport.Shutdown() // or it could still gossip about a probe that Close interrupts
	n.Group.Close()
	n.stop()
	<-n.done
}

// restart stops member i gracefully, calls whileDown, and starts the member at addr.
func (c *cluster) restart(i int, addr netip.AddrPort, whileDown func()) {
	old := c.nodes[i]
	old.stop()
	<-old.done
	whileDown()
	cfg := old.cfg
	cfg.Join = []string{c.nodes[(i+1)%len(c.nodes)].addr.String()}
	c.nodes[i] = c.start(cfg, addr)
}

func (n *node) onChange(list []Member) {
	var table strings.Builder
	for _, m := range list {
		if !m.NoOwner {
			fmt.Fprintf(&table, "%s*%d ", m.ID, m.Weight)
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.table != table.String() {
		n.tables++
	}
	n.latest, n.table = list, table.String()
	n.calls++
}

// state returns the state of member id, or "" if the node does not know it.
func (n *node) state(id string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, m := range n.latest {
		if m.ID == id {
			return m.State.String()
		}
	}
	return ""
}

func (n *node) seen() (members, calls, tables int, table string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.latest), n.calls, n.tables, n.table
}

// agree checks that the nodes, by default all, have count members and the same table.
func (c *cluster) agree(count int, nodes ...*node) {
	c.t.Helper()
	if nodes == nil {
		nodes = c.nodes
	}
	_, _, _, first := nodes[0].seen()
	for _, n := range nodes {
		if members, _, _, print := n.seen(); members != count || print != first {
			c.t.Errorf("%s knows %d members, want %d; table %s, the first node has %s", n.cfg.ID, members, count, print, first)
		}
	}
}

// eventually advances simulated time until ok returns true and returns the elapsed time.
func (c *cluster) eventually(limit time.Duration, what string, ok func() bool) time.Duration {
	c.t.Helper()
	start := time.Now()
	for !ok() {
		if time.Since(start) > limit {
			c.t.Fatalf("%s: not within %s", what, limit)
		}
		time.Sleep(100 * time.Millisecond)
		synctest.Wait()
	}
	return time.Since(start)
}

// allSee returns the condition that every other node sees member id in the given state.
func (c *cluster) allSee(id, state string) func() bool {
	return func() bool {
		for _, n := range c.nodes {
			if n.cfg.ID != id && n.state(id) != state {
				return false
			}
		}
		return true
	}
}

// awaitGossip waits until every other node sees member id in the given state. Gossip goes to random members, and
// misses one in about one run of 1,000. One node may therefore exceed limit, until its next state exchange.
func (c *cluster) awaitGossip(limit time.Duration, id, state string) {
	c.t.Helper()
	c.eventually(limit, state+" by gossip", func() bool {
		missed := 0
		for _, n := range c.nodes {
			if n.cfg.ID != id && n.state(id) != state {
				missed++
			}
		}
		return missed <= 1
	})
	c.eventually(30*time.Second, state+" by state exchange", c.allSee(id, state))
}

// allKnow returns the condition that every node has count members.
func (c *cluster) allKnow(count int) func() bool {
	return func() bool {
		for _, n := range c.nodes {
			if members, _, _, _ := n.seen(); members != count {
				return false
			}
		}
		return true
	}
}

func (c *cluster) logHas(parts ...string) bool {
	for line := range strings.Lines(c.log.String()) {
		all := true
		for _, p := range parts {
			all = all && strings.Contains(line, p)
		}
		if all {
			return true
		}
	}
	return false
}
