// Package connlimit bounds the number of open connections without letting idle clients lock
// others out.
//
// A listener that stops accepting at its limit can be disabled by anyone who opens connections
// and sends nothing. A [Pool] instead closes an existing connection to admit a new one. It picks
// the connection with the highest cost: its idle time multiplied by the number of connections from
// the same host. A host that floods a port therefore displaces its own connections first.
package connlimit

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// minEvictionCost protects connections that are making progress. When thousands of hosts connect
// at once, each has this long to act, and the rest wait in the kernel's accept queue.
const minEvictionCost = time.Second

// A Pool tracks a bounded set of connections. It is safe for concurrent use.
type Pool struct {
	limit int
	start time.Time     // origin of Slot.lastActive
	freed chan struct{} // wakes one waiting Add

	mu    sync.Mutex
	slots map[*Slot]struct{}
	hosts map[string]*host
}

type host struct {
	addr  string
	conns int
}

// A Slot is a connection's place in a Pool.
type Slot struct {
	pool       *Pool
	conn       net.Conn
	host       *host
	lastActive atomic.Int64 // nanoseconds since pool.start
}

// NewPool returns a Pool that holds at most limit connections. The limit must be positive.
func NewPool(limit int) *Pool {
	return &Pool{
		limit: limit, start: time.Now(), freed: make(chan struct{}, 1),
		slots: make(map[*Slot]struct{}), hosts: make(map[string]*host),
	}
}

// Add adds c to the pool. If the pool is full, Add waits until a slot is released or a connection
// can be evicted, and closes the evicted connection. It fails only if ctx ends first.
func (p *Pool) Add(ctx context.Context, c net.Conn) (*Slot, error) {
	for {
		slot, evicted := p.tryAdd(c)
		if evicted != nil {
			evicted.Close()
		}
		if slot != nil {
			return slot, nil
		}
		select {
		case <-p.freed:
		case <-time.After(minEvictionCost / time.Duration(p.limit)): // the shortest protected period
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (p *Pool) tryAdd(c net.Conn) (slot *Slot, evicted net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.slots) >= p.limit {
		victim, cost := p.costliest()
		if cost < minEvictionCost {
			return nil, nil
		}
		p.remove(victim)
		evicted = victim.conn
	}
	var addr string // other kinds of connection count as one host
	if tcp, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		addr = tcp.IP.String()
	}
	if p.hosts[addr] == nil {
		p.hosts[addr] = &host{addr: addr}
	}
	slot = &Slot{pool: p, conn: c, host: p.hosts[addr]}
	slot.host.conns++
	slot.Touch()
	p.slots[slot] = struct{}{}
	return slot, evicted
}

func (p *Pool) costliest() (victim *Slot, highest time.Duration) {
	now := time.Since(p.start)
	for s := range p.slots {
		idle := min(now-time.Duration(s.lastActive.Load()), time.Hour) // avoids overflow
		if cost := idle * time.Duration(s.host.conns); victim == nil || cost > highest {
			victim, highest = s, cost
		}
	}
	return victim, highest
}

func (p *Pool) remove(s *Slot) {
	if _, ok := p.slots[s]; !ok {
		return
	}
	delete(p.slots, s)
	if s.host.conns--; s.host.conns == 0 {
		delete(p.hosts, s.host.addr)
	}
}

// Touch resets the connection's idle time. Call it only for authenticated activity; otherwise a
// client can keep its slot by sending one byte at a time.
func (s *Slot) Touch() { s.lastActive.Store(int64(time.Since(s.pool.start))) }

// Release frees the slot without closing the connection. It may be called more than once.
func (s *Slot) Release() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.pool.remove(s)
	select {
	case s.pool.freed <- struct{}{}:
	default:
	}
}

// Listener returns a listener that keeps at most limit connections of l open. It suits servers
// with short, unauthenticated requests: a connection counts as idle from the time it is accepted.
func Listener(l net.Listener, limit int) net.Listener {
	return &listener{Listener: l, pool: NewPool(limit)}
}

type listener struct {
	net.Listener
	pool *Pool
}

func (l *listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	// No slot is ever touched, so Add waits for at most minEvictionCost.
	slot, _ := l.pool.Add(context.Background(), c)
	return &conn{Conn: c, slot: slot}, nil
}

type conn struct {
	net.Conn
	slot *Slot
}

func (c *conn) Close() error {
	c.slot.Release()
	return c.Conn.Close()
}
