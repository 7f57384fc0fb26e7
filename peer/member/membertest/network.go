// Package membertest provides an in-memory memberlist transport with delay, packet loss and
// partitions. It works with testing/synctest.
package membertest

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// Port is the port number of every transport.
const Port = 7946

// packetQueue is the receive buffer size in packets. Further packets are dropped.
const packetQueue = 4096

// A Network connects transports. It is safe for concurrent use.
type Network struct {
	delay time.Duration

	mu    sync.Mutex
	rng   *rand.Rand
	loss  float64 // fraction of packets dropped; streams are reliable
	cut   func(from, to netip.AddrPort) bool
	nodes map[netip.AddrPort]*Transport
	next  uint32
}

// New returns a network that delays each packet by delay. The seed determines packet loss.
func New(seed uint64, delay time.Duration) *Network {
	return &Network{
		delay: delay,
		rng:   rand.New(rand.NewPCG(seed, 0)),
		cut:   func(_, _ netip.AddrPort) bool { return false },
		nodes: make(map[netip.AddrPort]*Transport),
	}
}

// SetLoss sets the fraction of packets to drop, from 0 to 1.
func (n *Network) SetLoss(part float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.loss = part
}

// Partition blocks packets and new streams for which cut returns true. A nil func heals the
// network.
func (n *Network) Partition(cut func(from, to netip.AddrPort) bool) {
	if cut == nil {
		cut = func(_, _ netip.AddrPort) bool { return false }
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut = cut
}

// Addr allocates an unused address.
func (n *Network) Addr() netip.AddrPort {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.next++
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, byte(n.next >> 16), byte(n.next >> 8), byte(n.next)}), Port)
}

// Listen returns a transport at addr. It panics if addr is in use.
func (n *Network) Listen(addr netip.AddrPort) *Transport {
	t := &Transport{
		network: n, addr: addr,
		packets: make(chan *memberlist.Packet, packetQueue),
		streams: make(chan net.Conn),
		closed:  make(chan struct{}),
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.nodes[addr] != nil {
		panic(fmt.Sprintf("membertest: address %s is taken", addr))
	}
	n.nodes[addr] = t
	return t
}

// Inject delivers a packet immediately, regardless of loss and partitions.
func (n *Network) Inject(from, to netip.AddrPort, packet []byte) {
	n.mu.Lock()
	t := n.nodes[to]
	n.mu.Unlock()
	if t != nil {
		t.receive(from, packet)
	}
}

// Dial opens a stream to addr from outside the cluster.
func (n *Network) Dial(addr netip.AddrPort, timeout time.Duration) (net.Conn, error) {
	return n.dial(netip.AddrPort{}, addr, timeout, nil)
}

// reaches decides whether to deliver a packet.
func (n *Network) reaches(from, to netip.AddrPort) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return !n.cut(from, to) && n.rng.Float64() >= n.loss
}

// dial opens a stream. It times out across a partition and fails immediately if there is no
// listener.
func (n *Network) dial(from, to netip.AddrPort, timeout time.Duration, closed <-chan struct{}) (net.Conn, error) {
	fail := func(err error) error {
		return &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(to), Err: err}
	}
	n.mu.Lock()
	t, cut := n.nodes[to], n.cut(from, to) || n.cut(to, from)
	n.mu.Unlock()
	late := time.NewTimer(timeout)
	defer late.Stop()
	if cut {
		select {
		case <-late.C:
			return nil, fail(fmt.Errorf("i/o timeout"))
		case <-closed:
			return nil, fail(net.ErrClosed)
		}
	}
	if t == nil {
		return nil, fail(fmt.Errorf("connection refused"))
	}
	here, there := net.Pipe()
	select {
	case t.streams <- there:
		return here, nil
	case <-t.closed:
		return nil, fail(fmt.Errorf("connection refused"))
	case <-late.C:
		return nil, fail(fmt.Errorf("i/o timeout"))
	}
}

// A Transport is one endpoint of a [Network].
type Transport struct {
	network *Network
	addr    netip.AddrPort
	packets chan *memberlist.Packet
	streams chan net.Conn
	once    sync.Once
	closed  chan struct{}
}

var _ memberlist.NodeAwareTransport = (*Transport)(nil)

// FinalAdvertiseAddr returns the transport's address and ignores its arguments.
func (t *Transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return net.IP(t.addr.Addr().AsSlice()), int(t.addr.Port()), nil
}

// WriteTo implements memberlist.Transport.
func (t *Transport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, memberlist.Address{Addr: addr})
}

// WriteToAddress sends a packet. Packet loss is not an error.
func (t *Transport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	to, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return time.Time{}, err
	}
	select {
	case <-t.closed:
		return time.Time{}, net.ErrClosed
	default:
	}
	now := time.Now()
	if t.network.reaches(t.addr, to) {
		packet := append([]byte(nil), b...)
		time.AfterFunc(t.network.delay, func() { t.network.Inject(t.addr, to, packet) })
	}
	return now, nil
}

// receive queues a packet, or drops it if the queue is full.
func (t *Transport) receive(from netip.AddrPort, packet []byte) {
	select {
	case t.packets <- &memberlist.Packet{Buf: packet, From: net.UDPAddrFromAddrPort(from), Timestamp: time.Now()}:
	default:
	}
}

// PacketCh returns the channel of inbound packets.
func (t *Transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh returns the channel of inbound streams.
func (t *Transport) StreamCh() <-chan net.Conn { return t.streams }

// DialTimeout implements memberlist.Transport.
func (t *Transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *Transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	to, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return nil, err
	}
	return t.network.dial(t.addr, to, timeout, t.closed)
}

// Shutdown disconnects the transport and frees its address.
func (t *Transport) Shutdown() error {
	t.once.Do(func() {
		close(t.closed)
		t.network.mu.Lock()
		delete(t.network.nodes, t.addr)
		t.network.mu.Unlock()
	})
	return nil
}
