package connlimit

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

type fakeConn struct {
	net.Conn
	host   byte
	closed bool
	slot   *Slot
}

func (c *fakeConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.host)} }
func (c *fakeConn) Close() error         { c.closed = true; return nil }

func add(t *testing.T, p *Pool, host byte) *fakeConn {
	t.Helper()
	c := &fakeConn{host: host}
	var err error
	if c.slot, err = p.Add(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	return c
}

func TestFloodDisplacesItsOwnConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool(128)
		other := add(t, p, 1)
		for range 5000 {
			add(t, p, 2)
		}
		if other.closed || len(p.slots) != 128 {
			t.Errorf("other host evicted = %v, slots = %d; want false, 128", other.closed, len(p.slots))
		}
	})
}

func TestEvictsIdleConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool(2)
		active, idle := add(t, p, 1), add(t, p, 2)
		<-time.After(time.Minute)
		active.slot.Touch()
		add(t, p, 3)
		idle.slot.Release() // must not free a second slot
		if active.closed || !idle.closed || len(p.slots) != 2 || len(p.hosts) != 2 {
			t.Errorf("active closed = %v, idle closed = %v, %d slots, %d hosts",
				active.closed, idle.closed, len(p.slots), len(p.hosts))
		}
	})
}

func TestBurstWaitsForSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool(1)
		first := add(t, p, 1)
		ctx, cancel := context.WithTimeout(t.Context(), minEvictionCost/4)
		defer cancel()
		if _, err := p.Add(ctx, &fakeConn{host: 2}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Add to a full pool = %v, want a timeout", err)
		}
		start := time.Now()
		time.AfterFunc(time.Millisecond, first.slot.Release)
		add(t, p, 2)
		if waited := time.Since(start); first.closed || waited != time.Millisecond {
			t.Errorf("evicted = %v after %v, want false after 1ms", first.closed, waited)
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
		clients = append(clients, client)
	}
	if _, err := clients[0].Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("Read on the oldest connection = %v, want EOF", err)
	}
}
