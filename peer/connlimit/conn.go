package connlimit

import (
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A Conn is a connection that a [Gate] has admitted. It tracks whether the client or the server must act next.
type Conn struct {
	net.Conn
	gate     *Gate
	host     *host
	known    bool
	accepted time.Time

	reading atomic.Bool
	written atomic.Bool
	left    atomic.Bool // no longer in the gate; set under Gate.mu
}

// Read implements [net.Conn].
func (c *Conn) Read(p []byte) (int, error) {
	if c.left.Load() {
		return c.Conn.Read(p)
	}
	c.reading.Store(true)
	defer c.reading.Store(false)
	c.gate.notify()
	return c.Conn.Read(p)
}

// Write implements [net.Conn].
func (c *Conn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if !c.written.Swap(true) {
		c.gate.notify()
	}
	return n, err
}

// Authenticated records that the client has authenticated: it removes c from the gate and marks the client's host as
// known. It returns false if the gate or the caller has already closed c.
func (c *Conn) Authenticated() bool { return c.gate.remove(c, authenticated) }

// Close removes c from its gate and closes it. It returns the error of the underlying connection.
func (c *Conn) Close() error {
	c.gate.remove(c, failed)
	return c.Conn.Close()
}

func (c *Conn) stage() stage {
	if c.written.Load() {
		return answered
	}
	return unanswered
}

// class returns the index of c's eviction class, which is below 2*stages; see [Gate].
func (c *Conn) class() int {
	if c.known {
		return int(stages + c.stage())
	}
	return int(c.stage())
}

// awaitsServer reports whether the client may have sent its first message and still lacks a reply.
// Without this check, a fast Accept loop would close connections that no goroutine has read yet.
func (c *Conn) awaitsServer() bool {
	return c.stage() == unanswered && (hasInput(c.Conn) || !c.reading.Load())
}

// hasInput reports whether the kernel holds unread bytes for socket.
func hasInput(socket net.Conn) bool {
	conn, ok := socket.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return false
	}
	unread := 0
	_ = raw.Control(func(fd uintptr) { // a closed socket has no input
		unread, _ = unix.IoctlGetInt(int(fd), unix.SIOCINQ)
	})
	return unread > 0
}
