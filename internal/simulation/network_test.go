package simulation

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/shardwell/shardwell/base/backoff"
)

const (
	peerPort   = 7947
	gossipPort = 7946

	// windowBytes is how many simulated bytes a connection holds for a receiver that does not read.
	windowBytes = 2 * blockBytes
	// payloadBytes is the shortest write that counts as block data. Shorter ones are messages, which
	// are not scaled and do not queue for a link.
	payloadBytes = 2 << 10
	// retransmitTime is how often a sender retries across a partition.
	retransmitTime = 200 * time.Millisecond
	// connectTimeout is that of transfer.DialTCP.
	connectTimeout = 2 * time.Second
)

// A network connects hosts by links without latency, loss or oversubscription.
type network struct {
	scale float64 // real bytes for each simulated byte of block data
	costs costs
	hosts sync.Map // netip.Addr to *host
}

func (w *network) lookup(addr string) *host {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil
	}
	h, _ := w.hosts.Load(to.Addr())
	found, _ := h.(*host)
	return found
}

// dial opens a connection to a peer port.
func (h *host) dial(ctx context.Context, addr string) (net.Conn, error) {
	return h.connect(ctx, addr, func(to *host, c *conn) bool {
		to.accepted.Add(1)
		return to.listener != nil && to.listener.offer(c)
	})
}

// connect opens a connection and models its TLS handshake. The server does its part even if the client
// has given up. The function accept runs under the server's lock.
func (h *host) connect(ctx context.Context, addr string, accept func(*host, *conn) bool) (net.Conn, error) {
	fail := func(err error) (net.Conn, error) { return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err} }
	to := h.network.lookup(addr)
	if to == nil || h.is(crashed) {
		return fail(syscall.ECONNREFUSED)
	}
	for start := time.Now(); !h.reaches(to); {
		if backoff.Sleep(ctx, retransmitTime) != nil || time.Since(start) >= connectTimeout {
			return fail(os.ErrDeadlineExceeded)
		}
	}
	if delay := to.acceptDelay.Load(); delay > 0 && backoff.Sleep(ctx, time.Duration(delay)) != nil {
		return fail(os.ErrDeadlineExceeded)
	}
	client, server := newConnection(h, to)
	handshake := make(chan bool, 1)
	go func() {
		h.compute(h.network.costs.handshake / 2)
		to.mu.Lock()
		accepted := to.state != crashed && accept(to, server)
		to.mu.Unlock()
		if accepted {
			to.compute(h.network.costs.handshake)
			h.compute(h.network.costs.handshake / 2)
		} else {
			server.Close()
		}
		handshake <- accepted
	}()
	select {
	case accepted := <-handshake:
		if accepted {
			return client, nil
		}
		client.Close()
		return fail(syscall.ECONNREFUSED)
	case <-ctx.Done():
		client.Close()
		return fail(ctx.Err())
	}
}

type listener struct {
	host  *host
	queue chan net.Conn

	closed chan struct{}
	once   sync.Once
}

// backlog is the default of net.core.somaxconn.
const backlog = 4096

func newListener(h *host) *listener {
	return &listener{host: h, queue: make(chan net.Conn, backlog), closed: make(chan struct{})}
}

func (l *listener) offer(c net.Conn) bool {
	select {
	case <-l.closed:
		return false
	default:
	}
	select {
	case l.queue <- c:
	default: // the client would repeat its SYN
		go func() {
			select {
			case l.queue <- c:
			case <-l.closed:
				c.Close()
			}
		}()
	}
	return true
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.queue:
		l.host.awaitResume(context.Background())
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Addr() net.Addr { return l.host.addr() }

func (l *listener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (h *host) addr() net.Addr { return net.TCPAddrFromAddrPort(netip.AddrPortFrom(h.ip, peerPort)) }

// A conn is one end of a connection.
type conn struct {
	host    *host
	peer    *conn
	changed *sync.Cond // shared by both ends; its lock guards the fields below

	gossip      bool     // it carries no block data
	unread      [][]byte // one element for each write
	unreadBytes int
	offset      int  // bytes of unread[0] that have been read
	processed   bool // the receiver has spent the processor time for unread[0]
	closed      bool
	read, write deadline
}

type deadline struct {
	at    time.Time
	timer *time.Timer
}

func (d *deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }

func newConnection(from, to *host) (client, server *conn) {
	changed := sync.NewCond(new(sync.Mutex))
	client = &conn{host: from, changed: changed}
	server = &conn{host: to, changed: changed, peer: client}
	client.peer = server
	for _, c := range []*conn{client, server} {
		c.host.mu.Lock()
		c.host.conns[c] = struct{}{}
		c.host.mu.Unlock()
	}
	return client, server
}

// await waits until ready returns true, and returns with the lock held.
func (c *conn) await(d *deadline, ready func() bool) error {
	c.changed.L.Lock()
	for {
		switch {
		case c.closed:
			return net.ErrClosed
		case d.passed():
			return os.ErrDeadlineExceeded
		case ready():
			return nil
		}
		c.changed.Wait()
	}
}

func (c *conn) isPayload(n int) bool { return n >= payloadBytes && !c.gossip && !c.peer.gossip }

// spend charges this end's host for one write.
func (c *conn) spend(n int) {
	if c.isPayload(n) {
		c.host.handle(n)
	} else {
		c.host.compute(c.host.network.costs.message)
	}
}

// A segment has room for a block and its headers. Reusing segments saves most of the garbage collection.
type segment [blockBytes + payloadBytes]byte

var segments = sync.Pool{New: func() any { return new(segment) }}

// newSegment returns a copy of p.
func newSegment(p []byte) []byte {
	if len(p) < payloadBytes || len(p) > len(segment{}) {
		return bytes.Clone(p)
	}
	return append(segments.Get().(*segment)[:0], p...)
}

func releaseSegment(p []byte) {
	if cap(p) == len(segment{}) {
		segments.Put((*segment)(p[:cap(p)]))
	}
}

func (c *conn) Read(p []byte) (int, error) {
	err := c.await(&c.read, func() bool { return len(c.unread) > 0 || c.peer.closed })
	defer c.changed.L.Unlock()
	if err != nil {
		return 0, err
	}
	if len(c.unread) == 0 {
		return 0, io.EOF
	}
	if !c.processed {
		c.processed = true
		size := len(c.unread[0])
		c.changed.L.Unlock()
		c.spend(size)
		c.changed.L.Lock()
	}
	n := copy(p, c.unread[0][c.offset:])
	c.offset += n
	c.unreadBytes -= n
	if c.offset == len(c.unread[0]) {
		releaseSegment(c.unread[0])
		c.offset = 0
		c.unread[0] = nil
		c.unread = c.unread[1:]
		c.processed = false
		c.changed.Broadcast()
	}
	return n, nil
}

// isGoAway reports whether p is the HTTP/2 frame that closes a connection. It must take no time: gRPC sends it
// under a mutex, and virtual time stands still while another goroutine waits for a mutex.
func isGoAway(p []byte) bool {
	const headerBytes, goAway = 9, 7
	return len(p) > headerBytes && int(p[2]) == len(p)-headerBytes && p[3] == goAway
}

func (c *conn) Write(p []byte) (int, error) {
	to := c.peer.host
	if !isGoAway(p) {
		c.spend(len(p))
		time.Sleep(time.Duration(c.host.latency.Load()))
	}
	for {
		err := c.await(&c.write, func() bool { return c.peer.unreadBytes < windowBytes || c.peer.closed })
		if err == nil && c.peer.closed {
			err = syscall.EPIPE
		}
		c.changed.L.Unlock()
		if err != nil {
			return 0, err
		}
		if c.host.reaches(to) {
			break
		}
		time.Sleep(retransmitTime)
	}
	if c.isPayload(len(p)) {
		size, start := float64(len(p))*c.host.network.scale, time.Now()
		c.host.up.use(size, start)
		to.down.use(size, start)
	}
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	if len(p) > 0 {
		c.peer.unread = append(c.peer.unread, newSegment(p))
		c.peer.unreadBytes += len(p)
		c.changed.Broadcast()
	}
	return len(p), nil
}

func (c *conn) Close() error {
	c.host.mu.Lock()
	delete(c.host.conns, c)
	c.host.mu.Unlock()
	_ = c.SetDeadline(time.Time{})
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	c.closed = true
	c.changed.Broadcast()
	return nil
}

func (c *conn) setDeadline(d *deadline, t time.Time) error {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	d.at = t
	switch {
	case t.IsZero() && d.timer != nil:
		d.timer.Stop()
	case t.IsZero():
	case d.timer != nil:
		d.timer.Reset(time.Until(t))
	default:
		d.timer = time.AfterFunc(time.Until(t), func() {
			c.changed.L.Lock()
			defer c.changed.L.Unlock()
			c.changed.Broadcast()
		})
	}
	return nil
}

func (c *conn) LocalAddr() net.Addr                { return c.host.addr() }
func (c *conn) RemoteAddr() net.Addr               { return c.peer.host.addr() }
func (c *conn) SetReadDeadline(t time.Time) error  { return c.setDeadline(&c.read, t) }
func (c *conn) SetWriteDeadline(t time.Time) error { return c.setDeadline(&c.write, t) }

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

// A gossipTransport is the memberlist transport of a host.
type gossipTransport struct {
	*listener
	packets chan *memberlist.Packet
}

// packetQueue is the size of a socket's receive buffer in packets. Further ones are dropped.
const packetQueue = 256

func (h *host) listenForGossip() memberlist.NodeAwareTransport {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.gossip = &gossipTransport{listener: newListener(h), packets: make(chan *memberlist.Packet, packetQueue)}
	return h.gossip
}

func (t *gossipTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.host.ip.AsSlice(), gossipPort, nil
}

func (t *gossipTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	from, to := t.host, t.host.network.lookup(addr)
	from.awaitResume(context.Background())
	if to == nil || from.is(crashed) || !from.reaches(to) {
		return time.Now(), nil
	}
	packet := &memberlist.Packet{Buf: bytes.Clone(b), From: &net.UDPAddr{IP: from.ip.AsSlice(), Port: gossipPort}}
	go func() {
		from.compute(from.network.costs.message)
		to.compute(from.network.costs.message)
		packet.Timestamp = time.Now()
		to.mu.Lock()
		defer to.mu.Unlock()
		if to.gossip != nil && to.state != crashed {
			select {
			case to.gossip.packets <- packet:
			default:
			}
		}
	}()
	return time.Now(), nil
}

func (t *gossipTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return t.host.connect(ctx, addr, func(to *host, c *conn) bool {
		c.gossip = true
		return to.gossip != nil && to.gossip.offer(c)
	})
}

func (t *gossipTransport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return t.WriteTo(b, a.Addr)
}

func (t *gossipTransport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return t.DialTimeout(a.Addr, timeout)
}

func (t *gossipTransport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *gossipTransport) StreamCh() <-chan net.Conn           { return t.queue }
func (t *gossipTransport) Shutdown() error                     { return t.Close() }
