package handover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Keeper limits and defaults.
const (
	MaxSessions    = 1024
	maxConnections = 16

	DefaultReconnectTimeout = 15 * time.Minute // outlasts an image pull or a failed upgrade
	DefaultServeTimeout     = 5 * time.Minute
	checkInterval           = 500 * time.Millisecond // between checks for unserved mounts
	// maxCheckDelay detects that the keeper itself was suspended. That time does not count toward
	// timeouts, because heartbeats may be waiting in the socket.
	maxCheckDelay    = 2 * time.Second
	acceptRetryDelay = time.Second // after running out of descriptors
)

// A Keeper holds mounts across server restarts. Set all exported fields before calling Run.
type Keeper struct {
	// ReconnectTimeout is how long a mount can remain unserved while no server is connected. The
	// keeper then aborts it.
	ReconnectTimeout time.Duration
	// ServeTimeout is how long a connected server has to start serving a mount, and the longest
	// allowed gap between its heartbeats.
	ServeTimeout time.Duration
	Logf         func(format string, args ...any)

	mu        sync.Mutex
	next      uint64
	sessions  map[uint64]*heldSession
	conns     map[*conn]struct{}
	server    *conn   // serves the mounts, or nil
	queue     []*conn // waiting servers
	stopping  bool
	lastCheck time.Time // time of the previous check
	group     sync.WaitGroup
}

// A heldSession uses raw descriptors, because an [os.File] for /dev/fuse would wake the keeper's
// poller on every FUSE request.
type heldSession struct {
	id              uint64
	dir, device     string
	dev             int
	rest            []int // area and listings
	serving         bool
	heartbeats      bool      // the server sends heartbeats
	since, reported time.Time // last served; last grant or heartbeat
}

// A conn is a connection from a current or prospective server.
type conn struct {
	packetConn
	mu   sync.Mutex // serializes sends
	name string
}

func (c *conn) write(m message) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.send(m)
}

// Run serves socket until ctx ends. It then closes the socket and releases all sessions. Mounts
// with a running server are unaffected. It returns an error only if accept fails for a reason other
// than exhausted resources.
func (k *Keeper) Run(ctx context.Context, socket *Socket) error {
	k.sessions = make(map[uint64]*heldSession)
	k.conns = make(map[*conn]struct{})
	closeSocket := sync.OnceFunc(func() { _ = socket.Close() })
	defer closeSocket()
	stop := context.AfterFunc(ctx, func() {
		closeSocket()
		k.mu.Lock()
		defer k.mu.Unlock()
		k.stopping = true
		for c := range k.conns {
			_ = c.f.Close()
		}
	})
	defer stop()
	watching, cancel := context.WithCancel(ctx)
	defer k.release()
	defer k.group.Wait()
	defer cancel()
	k.group.Go(func() { k.watch(watching) })
	for {
		c, err := accept(socket.f)
		switch {
		case ctx.Err() != nil:
			if c != nil {
				_ = c.f.Close()
			}
			return nil
		case isExhausted(err):
			k.Logf("accept: %v; retrying", err)
			select { // not package backoff, because the keeper imports as little as possible
			case <-time.After(acceptRetryDelay):
			case <-ctx.Done():
			}
			continue
		case err != nil:
			return fmt.Errorf("accept: %w", err)
		case c == nil:
			continue
		}
		if !k.admit(ctx, c) {
			_ = c.write(
				message{op: opFailed, texts: []string{fmt.Sprintf("connection limit of %d reached", maxConnections)}})
			_ = c.f.Close()
			continue
		}
		k.group.Go(func() { k.serve(c) })
	}
}

// isExhausted reports whether err is a temporary resource shortage.
func isExhausted(err error) bool {
	return errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE) || errors.Is(err, unix.ENOMEM) ||
		errors.Is(err, unix.ENOBUFS)
}

// accept returns the next connection, or nil, nil if it was aborted or is unauthorized.
func accept(socket *os.File) (*conn, error) {
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	var fd int
	var acceptErr error
	err = raw.Read(func(s uintptr) bool {
		fd, _, acceptErr = unix.Accept4(int(s), unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
		return acceptErr != unix.EAGAIN
	})
	switch {
	case err != nil:
		return nil, err
	case errors.Is(acceptErr, unix.ECONNABORTED), errors.Is(acceptErr, unix.EINTR):
		return nil, nil
	case acceptErr != nil:
		return nil, acceptErr
	case !callerAllowed(fd):
		_ = unix.Close(fd)
		return nil, nil
	}
	return &conn{packetConn: packetConn{fileOf(fd, "server")}}, nil
}

func (k *Keeper) admit(ctx context.Context, c *conn) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.conns) >= maxConnections || ctx.Err() != nil {
		return false
	}
	k.conns[c] = struct{}{}
	return true
}

// serve handles requests until the connection closes. It never disconnects the current server over
// a protocol error, because a second server could then acquire mounts that the first still serves.
func (k *Keeper) serve(c *conn) {
	defer k.disconnect(c)
	for {
		m, err := c.receive()
		bad := errors.Is(err, errMessage) || errors.Is(err, errFiles)
		switch {
		case bad && k.isServer(c):
			k.logError(c, err)
			err = c.write(message{op: opFailed, texts: []string{err.Error()}})
		case err != nil:
			if !errors.Is(err, io.EOF) && !errors.Is(err, unix.ECONNRESET) {
				k.logError(c, err)
			}
			return
		default:
			err = k.handle(c, &m)
			m.closeFiles()
		}
		if err != nil {
			k.logError(c, err)
			if !k.isServer(c) {
				return
			}
		}
	}
}

func (k *Keeper) isServer(c *conn) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.server == c
}

// logError logs a connection error unless the keeper is stopping.
func (k *Keeper) logError(c *conn, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.stopping {
		k.Logf("connection of %s: %v", c.name, err)
	}
}

// handle executes a request. It clears m.files if it takes ownership of them.
func (k *Keeper) handle(c *conn, m *message) error {
	reply := message{op: opDone}
	var err error
	switch m.op {
	case opHello:
		k.mu.Lock()
		c.name = m.text(0)
		k.mu.Unlock()
	case opList:
		return k.list(c)
	case opAcquire:
		return k.acquire(c, m.n != 0)
	case opDeposit:
		if len(m.files) < 2 || len(m.files) > maxFiles {
			err = errMessage
			break
		}
		h := &heldSession{dir: m.text(0), device: m.text(1), dev: m.files[0], rest: m.files[1:]}
		err = k.add(c, h)
		if err == nil {
			m.files = nil
			reply.id = h.id
		}
		return k.reply(c, reply, err, m)
	case opServing:
		err = k.served(c, m.id)
	case opDrop:
		err = k.drop(c, m.id)
	default:
		err = errMessage
	}
	return k.reply(c, reply, err, m)
}

// reply closes the remaining files of request m and sends the response.
func (k *Keeper) reply(c *conn, reply message, err error, m *message) error {
	m.closeFiles()
	if err != nil {
		reply = message{op: opFailed, texts: []string{err.Error()}}
	}
	return c.write(reply)
}

// add stores a session if c is the current server.
func (k *Keeper) add(c *conn, h *heldSession) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case k.server != c:
		return errNotServer
	case len(k.sessions) >= MaxSessions:
		return fmt.Errorf("mount limit of %d reached", MaxSessions)
	}
	k.next++
	h.id = k.next
	h.since = time.Now()
	h.reported = time.Now()
	k.sessions[h.id] = h
	return nil
}

var errNotServer = errors.New("another server has the mounts")
