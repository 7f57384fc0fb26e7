package transfer

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
)

// A pipeNet is an in-memory network for synctest.
type pipeNet struct {
	mu        sync.Mutex
	listeners map[string]*subListener // by address
}

type pipeAddr string

func (pipeAddr) Network() string  { return "pipe" }
func (a pipeAddr) String() string { return string(a) }

func (n *pipeNet) listen(addr string) net.Listener {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners == nil {
		n.listeners = make(map[string]*subListener)
	}
	h := newSubListener(pipeAddr(addr))
	n.listeners[addr] = h
	return h
}

func (n *pipeNet) dial(ctx context.Context, addr string) (net.Conn, error) {
	n.mu.Lock()
	h := n.listeners[addr]
	n.mu.Unlock()
	a, b := net.Pipe()
	if h == nil || !h.deliver(ctx, b) {
		a.Close()
		b.Close()
		return nil, &net.OpError{Op: "dial", Net: "pipe", Err: net.ErrClosed}
	}
	return a, nil
}

// inBubble runs f with an in-memory fixture in virtual time.
func inBubble(t *testing.T, size int, change func(*ServerConfig, *ClientConfig), f func(t *testing.T, r *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeStore(t, size, false)
		var network pipeNet
		sc := ServerConfig{Self: "server", Geometry: small, Blocks: l, Stats: new(Stats)}
		cc := ClientConfig{Self: "client", Geometry: small, Security: testSecurity(t, 'a', true), Stats: new(Stats), Dial: network.dial}
		if change != nil {
			change(&sc, &cc)
		}
		port := NewPort(network.listen("server:1"), cc.Security, sc.Stats)
		sender := NewServer(sc)
		srv := sender.HTTP()
		ctx, cancel := context.WithCancel(context.Background())
		r := &fixture{fakeStore: l, server: sc, sender: sender, client: NewClient(cc), to: Target{ID: "server", Addr: "server:1"}, stats: sc.Stats}
		srv.Handler = r.handler(srv.Handler)
		var wg sync.WaitGroup
		wg.Go(func() { _ = port.Run(ctx) })
		wg.Go(func() { _ = srv.Serve(port.HTTP1()) })
		f(t, r)
		r.client.Close()
		srv.Close()
		cancel()
		wg.Wait()
	})
}
