package handover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// ErrNoKeeper indicates that no keeper is listening on the socket.
var ErrNoKeeper = errors.New("no keeper")

// callTimeout bounds a request to the keeper.
const callTimeout = 30 * time.Second

// Retry parameters for a keeper whose accept queue is full.
const (
	connectTimeout    = 10 * time.Second
	connectRetryDelay = 20 * time.Millisecond
)

// A Client is a server's connection to the keeper. The keeper treats a disconnect as the server's exit, so the server
// must close the Client last. A Client is safe for concurrent use.
type Client struct {
	packetConn
	socket  string
	yield   chan struct{} // see Yield
	gone    chan struct{} // see Gone
	reading sync.WaitGroup
	closing sync.Once

	mu      sync.Mutex // keeps pending in the order that requests were sent
	pending []*request
}

// A request awaits its response. Responses arrive in request order, so an abandoned request stays
// queued until its response arrives.
type request struct {
	message
	left int           // response messages outstanding; owned by Client.read
	got  chan message  // response messages
	quit chan struct{} // closed when the caller stops waiting
}

// Dial connects to the keeper. name identifies the server in the keeper's log. Dial returns
// [ErrNoKeeper] if none is running.
func Dial(socket, name string) (*Client, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("keeper %s: %w", socket, err)
	}
	if err := connect(fd, socket); err != nil {
		_ = unix.Close(fd)
		if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ECONNREFUSED) {
			return nil, fmt.Errorf("keeper %s: %w: %w", socket, ErrNoKeeper, err)
		}
		return nil, fmt.Errorf("keeper %s: %w", socket, err)
	}
	c := &Client{
		packetConn: packetConn{fileOf(fd, socket)}, socket: socket,
		yield: make(chan struct{}), gone: make(chan struct{}),
	}
	c.reading.Go(c.read)
	if _, err := c.call(message{op: opHello, texts: []string{name}}); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// connect retries while the accept queue is full. A busy keeper may hold mounts, so it must not be
// treated as absent.
func connect(fd int, socket string) error {
	for end := time.Now().Add(connectTimeout); ; {
		err := unix.Connect(fd, &unix.SockaddrUnix{Name: socket})
		switch {
		case errors.Is(err, unix.EINTR):
		case !errors.Is(err, unix.EAGAIN):
			return err
		case time.Now().After(end):
			return fmt.Errorf("accept queue is full: %w", err)
		default:
			time.Sleep(connectRetryDelay)
		}
	}
}

// read dispatches messages until the connection closes.
func (c *Client) read() {
	defer close(c.gone)
	notified := false
	for {
		m, err := c.receive()
		if err != nil {
			return
		}
		if m.op == opYield {
			if !notified {
				notified = true
				close(c.yield)
			}
			continue
		}
		q := c.match(m)
		if q == nil { // unsolicited response
			m.closeFiles()
			_ = c.f.Close()
			return
		}
		select {
		case q.got <- m:
		case <-q.quit:
			c.undo(q, m)
		}
	}
}

// match returns the request that m responds to, or nil.
func (c *Client) match(m message) *request {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.pending) == 0 {
		return nil
	}
	q := c.pending[0]
	if q.left == 0 {
		q.left = 1
		if m.op == opDone && (q.op == opList || q.op == opAcquire) {
			q.left += int(m.n)
		}
	}
	q.left--
	if q.left == 0 {
		c.pending = c.pending[1:]
	}
	return q
}

// undo rolls back a deposit whose caller has stopped waiting.
func (c *Client) undo(q *request, m message) {
	m.closeFiles()
	if m.op != opDone || q.op != opDeposit {
		return
	}
	if drop, err := c.start(message{op: opDrop, id: m.id}); err == nil {
		close(drop.quit)
	}
}

// start sends a request. The caller must close its quit channel.
func (c *Client) start(m message) (*request, error) {
	q := &request{message: m, got: make(chan message), quit: make(chan struct{})}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending = append(c.pending, q)
	if err := c.send(m); err != nil {
		c.pending = c.pending[:len(c.pending)-1]
		return nil, c.failed(err)
	}
	return q, nil
}

// Yield returns a channel that is closed when another server asks this one to exit.
func (c *Client) Yield() <-chan struct{} { return c.yield }

// Gone returns a channel that is closed when the connection ends.
func (c *Client) Gone() <-chan struct{} { return c.gone }

// Close disconnects, which lets the next server acquire the sessions. The caller must have stopped
// serving them.
func (c *Client) Close() {
	c.closing.Do(func() {
		_ = c.f.Close()
		c.reading.Wait()
	})
}

// call sends a request and waits for a single response.
func (c *Client) call(m message) (message, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	q, err := c.start(m)
	if err != nil {
		return message{}, err
	}
	defer close(q.quit)
	return c.next(ctx, q)
}

// next waits for the next response message.
func (c *Client) next(ctx context.Context, q *request) (message, error) {
	select {
	case m := <-q.got:
		if m.op == opFailed {
			m.closeFiles()
			return message{}, errors.New(m.text(0))
		}
		return m, nil
	case <-c.gone:
		return message{}, c.failed(errors.New("connection closed"))
	case <-ctx.Done():
		return message{}, c.failed(fmt.Errorf("no response: %w", ctx.Err()))
	}
}

func (c *Client) failed(err error) error { return fmt.Errorf("keeper %s: %w", c.socket, err) }

// List returns the keeper's sessions without their /dev/fuse descriptors, so that the caller can
// check compatibility while another server is running. It fails if the keeper refuses, disconnects
// or does not respond in time.
func (c *Client) List() ([]Session, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return c.sessions(ctx, message{op: opList}, false)
}

// Acquire waits for the current server to disconnect and returns the keeper's sessions. If replace is set, the keeper
// asks the current server to exit. After an error, the caller must close the Client.
func (c *Client) Acquire(ctx context.Context, replace bool) ([]Session, error) {
	m := message{op: opAcquire}
	if replace {
		m.n = 1
	}
	return c.sessions(ctx, m, true)
}

// sessions sends m and receives the sessions in the response.
func (c *Client) sessions(ctx context.Context, m message, withDev bool) (all []Session, err error) {
	q, err := c.start(m)
	if err != nil {
		return nil, err
	}
	defer close(q.quit)
	first, err := c.next(ctx, q)
	if err != nil {
		return nil, err
	}
	for range first.n {
		var s Session
		m, err := c.next(ctx, q)
		if err == nil {
			s, err = sessionOf(m, withDev)
		}
		if err != nil {
			for _, s := range all {
				_ = s.Close()
			}
			return nil, err
		}
		all = append(all, s)
	}
	return all, nil
}

// Mount calls [MountFUSE], and deposits the new session with the keeper before any request is served. It returns the
// session ID and the /dev/fuse descriptor. The caller retains ownership of area and listings.
//
// The calling process performs the mount, so the keeper needs no privileges. If the deposit fails, Mount detaches the
// new mount again.
func (c *Client) Mount(
	dir, source, options string, flags uintptr, area, listings *os.File,
) (id uint64, dev *os.File, err error) {
	fd, err := MountFUSE(dir, source, options, flags)
	if err != nil {
		return 0, nil, err
	}
	s := Session{Dir: dir, Dev: fileOf(fd, "/dev/fuse"), Area: area, Listings: listings}
	s.Device, err = DeviceOf(dir)
	if err == nil {
		id, err = c.Deposit(s)
	}
	if err != nil {
		_ = s.Dev.Close()
		_ = unix.Unmount(dir, unix.UMOUNT_NOFOLLOW|unix.MNT_DETACH)
		return 0, nil, err
	}
	return id, s.Dev, nil
}

// Deposit stores an existing session in the keeper. The caller retains ownership of its files. It
// fails if the keeper refuses, disconnects or does not respond in time.
func (c *Client) Deposit(s Session) (id uint64, err error) {
	files, err := s.descriptors()
	if err != nil {
		return 0, err
	}
	m, err := c.call(message{op: opDeposit, texts: []string{s.Dir, s.Device}, files: files})
	m.closeFiles()
	return m.id, err
}

// Serving tells the keeper that the session is being served. Repeated calls act as a heartbeat. It fails if the keeper
// refuses, disconnects or does not respond in time.
func (c *Client) Serving(id uint64) error {
	m, err := c.call(message{op: opServing, id: id})
	m.closeFiles()
	return err
}

// Drop releases the session of a mount that has ended. It fails if the keeper refuses, disconnects
// or does not respond in time.
func (c *Client) Drop(id uint64) error {
	m, err := c.call(message{op: opDrop, id: id})
	m.closeFiles()
	return err
}
