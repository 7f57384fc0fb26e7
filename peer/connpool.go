package peer

import (
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"

	"github.com/shardwell/shardwell/peer/peerpb"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/transfer"
)

// maxCallBytes bounds an RPC message. A page of 1,000 keys of maximum length takes about 5 MB.
const maxCallBytes = 16 << 20

// callIdleTimeout closes unused connections, such as those left by a cluster-wide command.
const callIdleTimeout = time.Minute

// A connPool keeps one gRPC connection to each member that this node has called. It never waits for
// the network while it holds mu, so a call to one member does not wait for another.
type connPool struct {
	cfg     Config
	closing errgroup.Group // closes removed connections; added to under mu, and not after close

	mu      sync.Mutex
	closed  bool
	conns   map[string]*memberConn // by member ID
	pruneAt int                    // size at which to prune next
}

type memberConn struct {
	addr   string
	conn   *grpc.ClientConn
	client peerpb.PeerClient
}

func newConnPool(cfg Config) *connPool {
	return &connPool{cfg: cfg, conns: make(map[string]*memberConn)}
}

// Conn returns the gRPC connection to a member, and fails if the member is not alive. The connection is established on
// first use, so an unreachable member causes errors in the RPCs, not in Conn.
func (p *Peers) Conn(member string) (grpc.ClientConnInterface, error) {
	m, ok := p.cfg.Members.Lookup(member)
	if !ok {
		return nil, errors.New("not a live member")
	}
	c, err := p.calls.to(m)
	if err != nil {
		return nil, err
	}
	return c.conn, nil
}

var errClosed = errors.New("connection pool is closed")

// to returns the connection to the member's current address.
func (c *connPool) to(m Member) (*memberConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errClosed
	}
	if pooled := c.conns[m.ID]; pooled != nil {
		if pooled.addr == m.Addr {
			return pooled, nil
		}
		c.remove(m.ID)
	}
	c.prune()
	dial := c.cfg.Dial
	if dial == nil {
		dial = transfer.DialTCP
	}
	// Reconnect to a restarted member within a second.
	retry := backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}
	conn, err := grpc.NewClient(
		"passthrough:///"+m.Addr,
		append(transfer.RPCDialOptions(c.cfg.Security, dial, c.cfg.Self, m.ID),
			grpc.WithNoProxy(),
			grpc.WithUnaryInterceptor(rpc.DeclareSize),
			grpc.WithIdleTimeout(callIdleTimeout),
			// Detect a member that fails without closing its connections.
			grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: transfer.PeerTimeout}),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: transfer.PeerTimeout}),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxCallBytes), grpc.MaxCallSendMsgSize(maxCallBytes)),
			grpc.WithDisableServiceConfig())...)
	if err != nil {
		return nil, err
	}
	c.conns[m.ID] = &memberConn{addr: m.Addr, conn: conn, client: peerpb.NewPeerClient(conn)}
	return c.conns[m.ID], nil
}

// prune closes the connections to former members. It scans only when the pool has doubled, so that
// connecting to N members takes O(N) time.
func (c *connPool) prune() {
	if len(c.conns) < c.pruneAt {
		return
	}
	for id := range c.conns {
		if _, ok := c.cfg.Members.Lookup(id); !ok {
			c.remove(id)
		}
	}
	c.pruneAt = 2 * len(c.conns)
}

// remove closes a member's connection in the background, because gRPC waits up to 5 s to send GOAWAY to
// a member that has stopped reading. c.mu must be held.
func (c *connPool) remove(id string) {
	c.closing.Go(c.conns[id].conn.Close)
	delete(c.conns, id)
}

// close closes all connections and waits for them.
func (c *connPool) close() error {
	c.mu.Lock()
	c.closed = true
	for id := range c.conns {
		c.remove(id)
	}
	c.mu.Unlock()
	return c.closing.Wait()
}
