package member

import (
	"context"
	"fmt"
	"log"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/shardwell/shardwell/peer/connlimit"
	"github.com/shardwell/shardwell/peer/mtls"
)

const (
	// streamTimeout bounds each phase of a TCP stream: the handshake, and the exchange.
	streamTimeout = 10 * time.Second
	// minDialTimeout applies when a starved process has used up memberlist's timeout before it dials.
	minDialTimeout = time.Second
	// announceTimeout bounds the broadcast of a record update. 1,000 members need about 1.5 s.
	announceTimeout = 3 * time.Second
	// maxHandshakes bounds the inbound streams that have not authenticated yet.
	maxHandshakes = 256
	// maxStreams bounds the authenticated ones. Each lasts for at most streamTimeout.
	maxStreams = 4096
	// listenAttempts bounds the search for a port that is free for both UDP and TCP.
	listenAttempts = 10

	gossipProtocol = "shardwell-gossip" // ALPN
)

// A transport wraps a memberlist transport to authenticate and limit TCP streams, and to close them
// on Shutdown. Streams need TLS even though memberlist encrypts their contents, because memberlist
// buffers up to 20 MiB per stream before it checks the key.
type transport struct {
	memberlist.NodeAwareTransport
	port       int  // the bound port
	dialTCP    bool // false if Config.Transport is set
	tls        *mtls.Credentials
	stats      *Stats
	handshakes *connlimit.Gate
	inbound    *connlimit.Pool
	stranger   atomic.Pointer[Stranger] // the most recent

	streams  chan net.Conn   // authenticated streams for memberlist
	ctx      context.Context // canceled by Shutdown
	cancel   context.CancelFunc
	stopped  chan struct{} // closed when the underlying transport has shut down
	stopOnce sync.Once
	wg       sync.WaitGroup
}

func newTransport(cfg Config, logger *log.Logger, stats *Stats) (*transport, error) {
	t := &transport{
		tls:        cfg.TLS,
		stats:      stats,
		handshakes: connlimit.NewGate(maxHandshakes),
		inbound:    connlimit.NewPool(maxStreams),
		streams:    make(chan net.Conn),
		stopped:    make(chan struct{}),
	}
	switch custom := cfg.Transport.(type) {
	case nil:
		nt, err := listen(cfg, logger)
		if err != nil {
			return nil, err
		}
		t.NodeAwareTransport = nt
		t.port = nt.GetAutoBindPort()
		t.dialTCP = true
	case memberlist.NodeAwareTransport:
		t.NodeAwareTransport = custom
		t.port = cfg.BindPort
	default:
		return nil, fmt.Errorf("transport %T does not implement NodeAwareTransport", custom)
	}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.wg.Go(t.acceptLoop)
	return t, nil
}

func listen(cfg Config, logger *log.Logger) (nt *memberlist.NetTransport, err error) {
	for range listenAttempts {
		nt, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{cfg.BindAddr}, BindPort: cfg.BindPort, Logger: logger,
		})
		if err == nil || cfg.BindPort != 0 {
			break
		}
	}
	return nt, err
}

func (t *transport) acceptLoop() {
	for {
		select {
		case c := <-t.NodeAwareTransport.StreamCh():
			pending, err := t.handshakes.Add(t.ctx, c)
			if err != nil {
				c.Close()
				continue
			}
			t.wg.Go(func() { t.admit(pending) })
		case <-t.stopped:
			return
		}
	}
}

// admit authenticates an inbound stream and passes it to memberlist.
func (t *transport) admit(pending *connlimit.Conn) {
	s := t.newStream(pending)
	ctx, cancel := context.WithTimeout(t.ctx, streamTimeout)
	defer cancel()
	if t.tls != nil {
		var err error
		s.Conn, err = t.tls.Accept(ctx, s.socket, gossipProtocol)
		if err != nil {
			t.stats.DroppedPackets.Add(1)
			t.noteStranger(pending.RemoteAddr(), err)
			s.Close()
			return
		}
		if !pending.Authenticated() {
			s.Close()
			return
		}
		s.slot = t.inbound.Add(pending)
	}
	select {
	case t.streams <- s:
	case <-ctx.Done():
		s.Close()
	}
}

func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// DialAddressTimeout opens a stream to a member. Shutdown cancels it.
//
// The timeout covers only the connection, which the member's kernel accepts however busy the member
// is. The member then has streamTimeout to respond. memberlist would allow a probe half a second,
// and a suspicion makes work for every node.
func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (c net.Conn, err error) {
	if t.ctx.Err() != nil {
		return nil, net.ErrClosed
	}
	timeout = max(timeout, minDialTimeout)
	if t.dialTCP {
		dialer := net.Dialer{Timeout: timeout}
		c, err = dialer.DialContext(t.ctx, "tcp", a.Addr)
	} else {
		c, err = t.NodeAwareTransport.DialAddressTimeout(a, timeout)
	}
	if err != nil {
		return nil, err
	}
	s := t.newStream(c)
	if t.tls != nil {
		ctx, cancel := context.WithTimeout(t.ctx, streamTimeout)
		defer cancel()
		s.Conn, err = t.tls.Connect(ctx, c, gossipProtocol)
		if err != nil {
			s.Close()
			// memberlist attributes only dial and I/O errors of this type to the remote node.
			return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: c.RemoteAddr(), Err: err}
		}
	}
	return s, nil
}

// Shutdown stops listening, cancels dials and closes all streams.
func (t *transport) Shutdown() error {
	t.cancel()
	err := t.NodeAwareTransport.Shutdown()
	t.stopOnce.Do(func() { close(t.stopped) })
	t.wg.Wait()
	return err
}

// A stream is a connection that closes when its transport shuts down.
type stream struct {
	net.Conn   // socket, or a TLS session over it
	socket     net.Conn
	slot       *connlimit.Slot // only for authenticated inbound streams
	unregister func() bool
}

func (t *transport) newStream(c net.Conn) *stream {
	return &stream{Conn: c, socket: c, unregister: context.AfterFunc(t.ctx, func() { c.Close() })}
}

// SetDeadline gives every exchange streamTimeout; see [transport.DialAddressTimeout].
func (s *stream) SetDeadline(time.Time) error {
	return s.Conn.SetDeadline(time.Now().Add(streamTimeout))
}

func (s *stream) Close() error {
	s.unregister()
	if s.slot != nil {
		s.slot.Release()
	}
	return s.socket.Close()
}
