package simulation

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/objstore/backoff"
)

// A network simulates TCP in virtual time. Connections share each direction of a link round-robin
// and have flow control. There is no latency or loss.
type network struct {
	segment, buffer, window int // bytes

	wg sync.WaitGroup
	mu sync.Mutex // guards the network, its hosts and their endpoints

	hosts   map[string]*host
	blocked map[[2]*host]bool
	closed  bool
}

type host struct {
	w         *network
	addr      string
	rate      [2]float64
	dead      bool
	listener  *listener
	endpoints []*endpoint
	changed   [2]*sync.Cond
	sent      int64
}

const (
	outward = iota
	inward
)

// An endpoint is one end of a connection. Bytes move from its unsent buffer over its uplink to the
// peer's inTransit buffer, and from there over the peer's downlink to unread.
type endpoint struct {
	host    *host
	peer    *endpoint
	changed *sync.Cond

	unsent    []byte
	inTransit []byte
	unread    []byte
	eof       bool
	broken    bool
	deadlines [2]time.Time
	timers    [2]*time.Timer
}

func newNetwork(segment, buffer, window int) *network {
	return &network{segment: segment, buffer: buffer, window: window, hosts: make(map[string]*host), blocked: make(map[[2]*host]bool)}
}

func (w *network) host(addr string, rate float64) *host {
	w.mu.Lock()
	defer w.mu.Unlock()
	h := &host{w: w, addr: addr, rate: [2]float64{rate, rate}, changed: [2]*sync.Cond{sync.NewCond(&w.mu), sync.NewCond(&w.mu)}}
	w.hosts[addr] = h
	for d := range h.changed {
		w.wg.Go(func() { h.pump(d) })
	}
	return h
}

func (w *network) close() {
	w.mu.Lock()
	w.closed = true
	for _, h := range w.hosts {
		h.changed[outward].Broadcast()
		h.changed[inward].Broadcast()
	}
	w.mu.Unlock()
	w.wg.Wait()
}

// pump transmits segments in one direction until the network closes.
func (h *host) pump(direction int) {
	w := h.w
	w.mu.Lock()
	defer w.mu.Unlock()
	for cursor := 0; !w.closed; {
		e, n := h.next(direction, &cursor)
		if e == nil {
			h.changed[direction].Wait()
			continue
		}
		w.mu.Unlock()
		time.Sleep(time.Duration(float64(n) / h.rate[direction] * float64(time.Second)))
		w.mu.Lock()
		e.move(direction, n)
	}
}

// next returns the next endpoint that can transmit and its segment size. The caller holds mu.
func (h *host) next(direction int, cursor *int) (*endpoint, int) {
	h.endpoints = slices.DeleteFunc(h.endpoints, func(e *endpoint) bool { return e.eof && len(e.unsent) == 0 || e.broken })
	for i := range h.endpoints {
		e := h.endpoints[(*cursor+i)%len(h.endpoints)]
		n := len(e.inTransit)
		if direction == outward {
			n = min(len(e.unsent), h.w.window-len(e.peer.inTransit)-len(e.peer.unread))
			if h.w.blocked[[2]*host{h, e.peer.host}] {
				n = 0
			}
		}
		if n > 0 {
			*cursor = (*cursor + i + 1) % len(h.endpoints)
			return e, min(n, h.w.segment)
		}
	}
	return nil, 0
}

// move completes the transmission of n bytes. The caller holds mu.
func (e *endpoint) move(direction, n int) {
	switch {
	case e.broken || direction == outward && e.peer.host.dead:
	case direction == outward:
		n = min(n, len(e.unsent))
		e.host.sent += int64(n)
		if !e.peer.eof {
			e.peer.inTransit = append(e.peer.inTransit, e.unsent[:n]...)
			e.peer.host.changed[inward].Signal()
		}
		e.unsent = append(e.unsent[:0], e.unsent[n:]...)
		e.peer.changed.Broadcast()
	default:
		n = min(n, len(e.inTransit))
		e.unread = append(e.unread, e.inTransit[:n]...)
		e.inTransit = append(e.inTransit[:0], e.inTransit[n:]...)
	}
	e.changed.Broadcast()
}

// connect returns both ends of a new connection. The caller holds mu.
func (w *network) connect(from, to *host) (a, b *endpoint) {
	a = &endpoint{host: from, changed: sync.NewCond(&w.mu)}
	b = &endpoint{host: to, changed: sync.NewCond(&w.mu), peer: a}
	a.peer = b
	from.endpoints, to.endpoints = append(from.endpoints, a), append(to.endpoints, b)
	if from.dead || to.dead {
		a.reset()
		b.reset()
	}
	return a, b
}

func (e *endpoint) reset() {
	e.broken, e.unsent, e.inTransit = true, nil, nil
	e.changed.Broadcast()
}

func (h *host) dial(ctx context.Context, addr string) (net.Conn, error) {
	h.w.mu.Lock()
	to := h.w.hosts[addr]
	for to != nil && h.w.blocked[[2]*host{h, to}] {
		h.w.mu.Unlock()
		if err := backoff.Sleep(ctx, 100*time.Millisecond); err != nil {
			return nil, err
		}
		h.w.mu.Lock()
	}
	defer h.w.mu.Unlock()
	if to == nil || to.dead || h.dead || to.listener == nil || len(to.listener.queue) == cap(to.listener.queue) {
		return nil, &net.OpError{Op: "dial", Net: "wire", Err: syscall.ECONNREFUSED}
	}
	a, b := h.w.connect(h, to)
	to.listener.queue <- b
	return a, nil
}

type listener struct {
	addr  address
	queue chan *endpoint
	done  chan struct{}
	close func()
}

func (h *host) listen() net.Listener {
	l := &listener{addr: address(h.addr), queue: make(chan *endpoint, 256), done: make(chan struct{})}
	l.close = sync.OnceFunc(func() { close(l.done) })
	h.w.mu.Lock()
	defer h.w.mu.Unlock()
	h.listener = l
	return l
}

func (l *listener) Addr() net.Addr { return l.addr }
func (l *listener) Close() error   { l.close(); return nil }
func (l *listener) Accept() (net.Conn, error) {
	select {
	case e := <-l.queue:
		return e, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

type address string

func (address) Network() string  { return "wire" }
func (a address) String() string { return string(a) }

func (e *endpoint) LocalAddr() net.Addr  { return address(e.host.addr) }
func (e *endpoint) RemoteAddr() net.Addr { return address(e.peer.host.addr) }

func (e *endpoint) Read(p []byte) (int, error) {
	e.host.w.mu.Lock()
	defer e.host.w.mu.Unlock()
	for {
		switch {
		case e.eof:
			return 0, net.ErrClosed
		case e.expired(inward):
			return 0, os.ErrDeadlineExceeded
		case len(e.unread) > 0:
			n := copy(p, e.unread)
			e.unread = append(e.unread[:0], e.unread[n:]...)
			e.peer.host.changed[outward].Signal()
			return n, nil
		case e.broken:
			return 0, syscall.ECONNRESET
		case e.peer.eof && len(e.peer.unsent) == 0 && len(e.inTransit) == 0:
			return 0, io.EOF
		}
		e.changed.Wait()
	}
}

func (e *endpoint) Write(p []byte) (done int, err error) {
	e.host.w.mu.Lock()
	defer e.host.w.mu.Unlock()
	for done < len(p) {
		switch room := e.host.w.buffer - len(e.unsent); {
		case e.eof:
			return done, net.ErrClosed
		case e.broken, e.peer.eof:
			return done, syscall.EPIPE
		case e.expired(outward):
			return done, os.ErrDeadlineExceeded
		case room > 0:
			n := min(room, len(p)-done)
			e.unsent = append(e.unsent, p[done:done+n]...)
			done += n
			e.host.changed[outward].Signal()
			continue
		}
		e.changed.Wait()
	}
	return done, nil
}

func (e *endpoint) Close() error {
	e.host.w.mu.Lock()
	defer e.host.w.mu.Unlock()
	if e.eof {
		return nil
	}
	e.eof = true
	for _, t := range e.timers {
		if t != nil {
			t.Stop()
		}
	}
	if len(e.unread)+len(e.inTransit) > 0 || len(e.peer.unsent) > 0 {
		e.peer.reset()
	}
	e.unread, e.inTransit = nil, nil
	e.changed.Broadcast()
	e.peer.changed.Broadcast()
	return nil
}

func (e *endpoint) expired(direction int) bool {
	return !e.deadlines[direction].IsZero() && !time.Now().Before(e.deadlines[direction])
}

func (e *endpoint) setDeadline(direction int, t time.Time) error {
	e.host.w.mu.Lock()
	defer e.host.w.mu.Unlock()
	if e.eof {
		return net.ErrClosed
	}
	e.deadlines[direction] = t
	if e.timers[direction] != nil {
		e.timers[direction].Stop()
	}
	if !t.IsZero() {
		e.timers[direction] = time.AfterFunc(time.Until(t), func() {
			e.host.w.mu.Lock()
			defer e.host.w.mu.Unlock()
			e.changed.Broadcast()
		})
	}
	return nil
}

func (e *endpoint) SetReadDeadline(t time.Time) error  { return e.setDeadline(inward, t) }
func (e *endpoint) SetWriteDeadline(t time.Time) error { return e.setDeadline(outward, t) }
func (e *endpoint) SetDeadline(t time.Time) error {
	return errors.Join(e.SetReadDeadline(t), e.SetWriteDeadline(t))
}

// stream sends data over a new connection and returns the receiving end.
func (w *network) stream(from, to *host, data []byte) io.ReadCloser {
	w.mu.Lock()
	a, b := w.connect(from, to)
	w.mu.Unlock()
	w.wg.Go(func() {
		_, _ = a.Write(data) // fails if the receiver closes early
		_ = a.Close()
	})
	return b
}

func (h *host) setRates(out, in float64) {
	h.w.mu.Lock()
	defer h.w.mu.Unlock()
	h.rate = [2]float64{outward: out, inward: in}
}
