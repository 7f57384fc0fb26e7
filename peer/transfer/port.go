package transfer

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/tlsbatch"
	"github.com/shardwell/shardwell/peer/connlimit"
)

const (
	// maxHandshakes bounds the connections that have not authenticated yet.
	maxHandshakes = 256
	// maxConnections bounds the authenticated connections of each protocol. The limits are
	// separate so that RPC connections cannot displace block transfers. Each of 10,000 members may
	// hold about three connections to the owner of a popular object.
	maxConnections = 32 << 10
	// maxConnectionAge makes clients authenticate again, so that removing a secret or CA also
	// ends access through established connections. Requests in progress complete.
	maxConnectionAge = 5 * time.Minute
	// maxUnsentBytes bounds the unsent data in a socket (TCP_NOTSENT_LOWAT in tcp(7)). With the
	// default of up to 4 MiB, a canceled response would occupy a slow link for seconds.
	maxUnsentBytes = 128 << 10

	// http2Preface distinguishes RPC connections when there is no TLS.
	http2Preface = "PRI "
)

// keepAlive detects an unreachable host within 5 s.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 2 * time.Second, Interval: time.Second, Count: 3}

// A Port authenticates the connections of one listener and routes them by protocol: HTTP/1.1 for
// blocks and HTTP/2 for RPCs. Neither server sees any input from an unauthenticated client.
type Port struct {
	listener   net.Listener
	security   Security
	stats      *Stats
	handshakes *connlimit.Gate
	http1      *subListener
	http2      *subListener
}

// NewPort returns a Port that accepts connections from l. stats may be nil.
func NewPort(l net.Listener, security Security, stats *Stats) *Port {
	if stats == nil {
		stats = new(Stats)
	}
	avoidBBR(l)
	return &Port{
		listener: l, security: security, stats: stats, handshakes: connlimit.NewGate(maxHandshakes),
		http1: newSubListener(l.Addr()), http2: newSubListener(l.Addr()),
	}
}

// HTTP1 returns the listener for block requests.
func (p *Port) HTTP1() net.Listener { return p.http1 }

// HTTP2 returns the listener for RPCs.
func (p *Port) HTTP2() net.Listener { return p.http2 }

// Run accepts connections until ctx ends or the listener fails. It returns the listener's error, or nil if ctx ended.
// Before it returns, it closes all three listeners and aborts handshakes in progress.
func (p *Port) Run(ctx context.Context) error {
	var handshakes sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { p.listener.Close() })
	defer func() {
		cancel()
		p.listener.Close()
		p.http1.Close()
		p.http2.Close()
		handshakes.Wait()
	}()
	for {
		socket, err := p.accept(ctx)
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		pending, err := p.handshakes.Add(ctx, socket)
		if err != nil {
			socket.Close()
			return nil
		}
		handshakes.Go(func() {
			if p.admit(ctx, pending) != nil {
				p.stats.ConnectionsRejected.Add(1)
				pending.Close()
			}
		})
	}
}

// accept returns the next connection. It retries temporary errors such as EMFILE.
func (p *Port) accept(ctx context.Context) (net.Conn, error) {
	for failures := 0; ; failures++ {
		c, err := p.listener.Accept()
		if err == nil || errors.Is(err, net.ErrClosed) {
			return c, err
		}
		if err := backoff.Sleep(ctx, backoff.Exponential(5*time.Millisecond, time.Second, failures)); err != nil {
			return nil, err
		}
	}
}

// admit authenticates a connection and passes it to the server for its protocol.
func (p *Port) admit(ctx context.Context, pending *connlimit.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, PeerTimeout)
	defer cancel()
	disarm := context.AfterFunc(ctx, func() { pending.Close() })
	c, protocol, err := p.handshake(pending)
	if !disarm() { // from here on, a shutdown must let the connection finish its response
		return ctx.Err()
	}
	if err != nil {
		return err
	}
	if !pending.Authenticated() {
		return net.ErrClosed
	}
	target := p.http1
	if protocol == protoRPC {
		target = p.http2
	}
	c.slot = target.open.Add(pending.Conn)
	p.stats.ConnectionsInUse.Add(1)
	c.release = sync.OnceFunc(func() {
		c.slot.Release()
		p.stats.ConnectionsInUse.Add(-1)
	})
	if !target.deliver(ctx, c) {
		c.Close()
	}
	return nil
}

// handshake authenticates the client and determines its protocol. Closing pending aborts it.
func (p *Port) handshake(pending *connlimit.Conn) (c *serverConn, protocol string, err error) {
	socket := pending.Conn
	c = &serverConn{Conn: socket, w: socket, raw: configureSocket(socket), accepted: time.Now()}
	if p.security.TLS == nil {
		head := make([]byte, len(http2Preface))
		if _, err := io.ReadFull(pending, head); err != nil {
			return nil, "", err
		}
		c.r = io.MultiReader(bytes.NewReader(head), socket)
		if string(head) == http2Preface {
			return c, protoRPC, nil
		}
		return c, protoBlocks, nil
	}
	records := tlsbatch.Wrap(pending)
	session, err := p.security.TLS.Accept(
		context.Background(),
		records,
		append(p.security.blockProtocols(), protoRPC)...)
	if err != nil {
		return nil, "", err
	}
	protocol = session.ConnectionState().NegotiatedProtocol
	stream := tlsbatch.NewStream(session, records)
	c.r = stream
	c.plaintext = protocol == protoPlaintextBlocks
	if !c.plaintext {
		c.w = stream
		c.raw = nil
	}
	return c, protocol, nil
}

// configureSocket sets TCP options, best effort. It returns nil if c is not a TCP connection.
func configureSocket(c net.Conn) syscall.RawConn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return nil
	}
	_ = tcp.SetKeepAliveConfig(keepAlive)
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsentBytes)
	})
	return raw
}

// avoidBBR has the connections of l use CUBIC or Reno if the host's default is BBR. It is best effort.
//
// BBR limits the data in flight to twice what an idle path holds, which is very little within a zone. In a broadcast,
// the receiver's uplink is full too. Its acknowledgments then wait in a queue, and the sender idles meanwhile.
func avoidBBR(l net.Listener) {
	tcp, ok := l.(*net.TCPListener)
	if !ok {
		return
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		current, _ := unix.GetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION)
		if current != "bbr" {
			return
		}
		if unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "cubic") != nil {
			_ = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "reno") // needs no privilege
		}
	})
}

// A subListener is the net.Listener for one protocol of a Port.
type subListener struct {
	addr   net.Addr
	open   *connlimit.Pool
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newSubListener(addr net.Addr) *subListener {
	return &subListener{
		addr: addr, open: connlimit.NewPool(maxConnections),
		conns: make(chan net.Conn), closed: make(chan struct{}),
	}
}

// deliver passes c to Accept and reports whether it succeeded.
func (l *subListener) deliver(ctx context.Context, c net.Conn) bool {
	select {
	case l.conns <- c:
		return true
	case <-l.closed:
	case <-ctx.Done():
	}
	return false
}

func (l *subListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *subListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *subListener) Addr() net.Addr { return l.addr }
