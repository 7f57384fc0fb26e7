package transfer

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// maxDials is the number of connections to one peer that are set up at once.
const maxDials = 4

// A dialQueue paces new connections to each address. A TLS handshake costs more CPU than a small
// request, and in a burst most requests can instead reuse a connection that another has released.
// The zero value is ready to use.
type dialQueue struct {
	mu    sync.Mutex
	addrs map[string]*dialSlots // only those with dials
}

type dialSlots struct {
	running   chan struct{} // semaphore
	users     int           // running and queued dials
	connected atomic.Int64  // successful dials
}

// A dialRequest describes the request that caused a dial. Package net/http passes on a request's
// context values, but not its cancellation.
type dialRequest struct {
	done       <-chan struct{} // closed when the request no longer needs a connection
	stall      time.Duration   // time without a new connection after which the dial leaves the queue
	onProgress func()          // called at that interval while the queue moves
}

type dialRequestKey struct{}

// dial calls connect when a slot is free or the queue has stalled.
func (q *dialQueue) dial(ctx context.Context, addr string, connect DialFunc) (net.Conn, error) {
	req, queued := ctx.Value(dialRequestKey{}).(dialRequest)
	slots := q.addUsers(addr, 1)
	defer q.addUsers(addr, -1)
	for queued {
		before := slots.connected.Load()
		select {
		case slots.running <- struct{}{}:
			defer func() { <-slots.running }()
			queued = false
		case <-time.After(req.stall):
			queued = slots.connected.Load() > before
			if queued {
				req.onProgress()
			}
		case <-req.done:
			return nil, context.Canceled
		}
	}
	conn, err := connect(ctx, addr)
	if err == nil {
		slots.connected.Add(1)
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
		slots = &dialSlots{running: make(chan struct{}, maxDials)}
		q.addrs[addr] = slots
	}
	slots.users += n
	if slots.users == 0 {
		delete(q.addrs, addr)
	}
	return slots
}
