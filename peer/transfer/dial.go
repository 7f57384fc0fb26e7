package transfer

import (
	"context"
	"net"
	"sync"
	"time"
)

// PeerTimeout limits operations that a healthy peer answers immediately: handshakes, pings and keepalives. Its only
// purpose is to free resources, because requests fail over from a silent member much earlier. A short timeout would
// make a busy member discard its work and start again.
const PeerTimeout = 30 * time.Second

const (
	// connectTimeout allows for one lost SYN. The kernel answers it, however busy the process is.
	connectTimeout = 2 * time.Second
	// maxDials is the number of connections to one peer that are set up at once.
	maxDials = 4
)

// DialTCP is the default [DialFunc]. It returns the errors of [net.Dialer.DialContext], and gives up
// after connectTimeout.
func DialTCP(ctx context.Context, addr string) (net.Conn, error) {
	d := net.Dialer{Timeout: connectTimeout, KeepAliveConfig: keepAlive}
	return d.DialContext(ctx, "tcp", addr)
}

// A dialQueue paces new connections to each address. A TLS handshake costs more CPU than a small request, and in a
// burst most requests can instead reuse a connection that another has released. A burst starts with one dial, and each
// success raises the limit on concurrent dials by one. An overloaded peer therefore gets no further handshakes from
// this node. The zero value is ready to use.
type dialQueue struct {
	mu    sync.Mutex
	addrs map[string]*dialSlots // only those with dials
}

type dialSlots struct {
	free chan struct{} // one element for each dial that may start

	// Guarded by dialQueue.mu.
	limit int // free and running
	users int // running and queued dials
}

// A dialRequest describes the request that caused a dial. Package net/http passes on a request's
// context values, but not its cancellation.
type dialRequest struct {
	sent      <-chan struct{} // closed when the request has used another connection
	abandoned <-chan struct{} // closed when its caller has given up
}

type dialRequestKey struct{}

// dial calls connect when a slot is free, unless the request no longer needs a connection by then.
func (q *dialQueue) dial(ctx context.Context, addr string, connect DialFunc) (net.Conn, error) {
	req, _ := ctx.Value(dialRequestKey{}).(dialRequest)
	slots := q.addUsers(addr, 1)
	defer q.addUsers(addr, -1)
	select {
	case <-slots.free:
	case <-req.sent:
		return nil, context.Canceled
	case <-req.abandoned:
		return nil, context.Canceled
	}
	conn, err := connect(ctx, addr)
	q.mu.Lock()
	defer q.mu.Unlock()
	slots.free <- struct{}{}
	if err == nil && slots.limit < maxDials {
		slots.limit++
		slots.free <- struct{}{}
	}
	return conn, err
}

func (q *dialQueue) addUsers(addr string, n int) *dialSlots {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.addrs == nil {
		q.addrs = make(map[string]*dialSlots)
	}
	slots := q.addrs[addr]
	if slots == nil {
		slots = &dialSlots{free: make(chan struct{}, maxDials), limit: 1}
		slots.free <- struct{}{}
		q.addrs[addr] = slots
	}
	slots.users += n
	if slots.users == 0 {
		delete(q.addrs, addr)
	}
	return slots
}
