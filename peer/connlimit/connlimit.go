// Package connlimit bounds the number of open connections without letting idle clients lock
// others out.
//
// A listener that stops accepting at its limit can be disabled by anyone who opens connections
// and sends nothing. This package instead closes an existing connection to admit a new one. A
// [Gate] holds connections until they authenticate, and a [Pool] holds them afterwards, so an
// unauthenticated client can never displace an authenticated one.
package connlimit

import (
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// evictionSamples bounds the work of one eviction from a large pool. The victim is then almost
// certainly among the idlest few percent.
const evictionSamples = 256

// A Pool tracks a bounded set of authenticated connections. It is safe for concurrent use.
type Pool struct {
	limit int
	start time.Time // origin of Slot.lastActive

	mu    sync.Mutex
	slots map[*Slot]struct{}
}

// A Slot is a connection's place in a Pool.
type Slot struct {
	pool       *Pool
	conn       net.Conn
	lastActive atomic.Int64 // nanoseconds since pool.start
}

// NewPool returns a Pool that holds at most limit connections. The limit must be positive.
func NewPool(limit int) *Pool {
	return &Pool{limit: limit, start: time.Now(), slots: make(map[*Slot]struct{})}
}

// Add adds c to the pool without waiting. If the pool is full, Add closes the connection that has been idle for
// longest. In a large pool, it chooses from a sample of the connections.
func (p *Pool) Add(c net.Conn) *Slot {
	slot := &Slot{pool: p, conn: c}
	slot.Touch()
	var victim *Slot
	p.mu.Lock()
	if len(p.slots) >= p.limit {
		victim = p.idlest()
		delete(p.slots, victim)
	}
	p.slots[slot] = struct{}{}
	p.mu.Unlock()
	if victim != nil {
		victim.conn.Close()
	}
	return slot
}

func (p *Pool) idlest() *Slot {
	var idlest *Slot
	samples := 0
	for s := range p.slots {
		if idlest == nil || s.lastActive.Load() < idlest.lastActive.Load() {
			idlest = s
		}
		samples++
		if samples == evictionSamples {
			break
		}
	}
	return idlest
}

// Touch resets the connection's idle time.
func (s *Slot) Touch() { s.lastActive.Store(int64(time.Since(s.pool.start))) }

// Release frees the slot without closing the connection. It may be called more than once.
func (s *Slot) Release() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	delete(s.pool.slots, s)
}
