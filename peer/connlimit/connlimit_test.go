package connlimit

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A fakeConn is the server's end of a pipe from a numbered host.
type fakeConn struct {
	net.Conn
	host   int
	closed atomic.Bool
}

func (c *fakeConn) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)} }

func (c *fakeConn) RemoteAddr() net.Addr {
	return &net.TCPAddr{IP: net.IPv4(10, byte(c.host>>16), byte(c.host>>8), byte(c.host))}
}

func (c *fakeConn) Close() error {
	c.closed.Store(true)
	return c.Conn.Close()
}

func newPipe(host int) (server *fakeConn, client net.Conn) {
	a, b := net.Pipe()
	return &fakeConn{Conn: a, host: host}, b
}

// A testPort serves a handshake of three one-byte messages: hello, reply and proof.
type testPort struct {
	t             *testing.T
	gate          *Gate
	sockets       []*fakeConn
	clients       sync.WaitGroup
	authenticated atomic.Int64
}

// The number of messages that a client sends.
const (
	silent   = 0
	stalled  = 1
	complete = 2
)

// connect adds a client that waits for delay before each of its messages.
func (p *testPort) connect(host, messages int, delay time.Duration) *fakeConn {
	socket, client := newPipe(host)
	p.sockets = append(p.sockets, socket)
	c, err := p.gate.Add(p.t.Context(), socket)
	if err != nil {
		p.t.Fatal(err)
	}
	go func() {
		buf := make([]byte, 1)
		_, err := c.Read(buf)
		if err == nil {
			_, err = c.Write(buf)
		}
		if err == nil {
			_, err = c.Read(buf)
		}
		if err == nil && c.Authenticated() {
			p.authenticated.Add(1)
		}
	}()
	p.clients.Go(func() {
		for i := range messages {
			<-time.After(delay)
			client.Write([]byte{0})
			if i == 0 {
				client.Read(make([]byte, 1))
			}
		}
	})
	return socket
}

func (p *testPort) wantAuthenticated(want int) {
	p.clients.Wait()
	synctest.Wait()
	if got := p.authenticated.Load(); got != int64(want) {
		p.t.Errorf("%d clients authenticated, want %d", got, want)
	}
}

func withPort(t *testing.T, limit int, f func(*testPort)) {
	synctest.Test(t, func(t *testing.T) {
		p := &testPort{t: t, gate: NewGate(limit)}
		defer func() {
			for _, socket := range p.sockets {
				socket.Close()
			}
			p.clients.Wait()
		}()
		f(p)
		if len(p.gate.conns) > limit || len(p.gate.hosts) > limit {
			t.Errorf("%d connections from %d hosts, want at most %d", len(p.gate.conns), len(p.gate.hosts), limit)
		}
	})
}

func TestFloodDisplacesItsOwnConnections(t *testing.T) {
	withPort(t, 128, func(p *testPort) {
		p.gate.maxGrace = 0
		other := p.connect(1, silent, 0)
		for range 5000 {
			p.connect(2, silent, 0)
			synctest.Wait()
		}
		if other.closed.Load() {
			p.t.Error("the other host was evicted")
		}
	})
}

// Whatever the flood's rate, addresses and behavior, it soon stops delaying Add, and a known host
// can take as long as it likes.
func TestFloodNeitherDelaysNorDisplacesMembers(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 12 {
		hosts := 1 << rng.IntN(21)
		interval := time.Duration(rng.IntN(3)) * 100 * time.Microsecond
		stalledPercent := 50 * rng.IntN(3)
		t.Run(fmt.Sprint(hosts, "/", interval, "/", stalledPercent), func(t *testing.T) {
			withPort(t, 64, func(p *testPort) {
				flood := func(n int) {
					for range n {
						messages := silent
						if rng.IntN(100) < stalledPercent {
							messages = stalled
						}
						p.connect(2+rng.IntN(hosts), messages, 0)
						<-time.After(interval)
						synctest.Wait()
					}
				}
				p.connect(1, complete, 0)
				p.wantAuthenticated(1)
				flood(500)
				start := time.Now()
				flood(500)
				if waited := time.Since(start) - 500*interval; waited > 0 {
					p.t.Errorf("Add waited for %v", waited)
				}
				member := p.connect(1, complete, 2*time.Second)
				flood(500)
				p.wantAuthenticated(2)
				flood(500)
				if member.closed.Load() {
					p.t.Error("an authenticated connection was closed")
				}
			})
		})
	}
}

func TestBurstOfNewMembersGetsIn(t *testing.T) {
	withPort(t, 256, func(p *testPort) {
		const members = 10_000
		for host := range members {
			p.connect(host, complete, time.Duration(host%200)*time.Millisecond)
		}
		p.wantAuthenticated(members)
	})
}

func TestNewMembersGetInDuringIdleFlood(t *testing.T) {
	withPort(t, 64, func(p *testPort) {
		const members = 500
		for host := range 10 * members {
			if host%10 != 9 {
				p.connect(host, silent, 0)
			} else {
				p.connect(host, complete, 0)
			}
			synctest.Wait()
		}
		p.wantAuthenticated(members)
	})
}

func TestPoolEvictsIdleConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool(2)
		active, _ := newPipe(1)
		idle, _ := newPipe(2)
		third, _ := newPipe(3)
		activeSlot := p.Add(active)
		idleSlot := p.Add(idle)
		<-time.After(time.Minute)
		activeSlot.Touch()
		p.Add(third)
		idleSlot.Release() // must not free a second slot
		if active.closed.Load() || !idle.closed.Load() || len(p.slots) != 2 {
			t.Errorf("active closed = %v, idle closed = %v, %d slots", active.closed.Load(), idle.closed.Load(), len(p.slots))
		}
	})
}

func TestListenerAcceptsBeyondLimit(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := Listener(inner, 32)
	defer l.Close()
	var clients []net.Conn
	for range 33 {
		client, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		server, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		go io.Copy(io.Discard, server)
		clients = append(clients, client)
	}
	if _, err := clients[0].Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("Read on the oldest connection = %v, want EOF", err)
	}
}
