package transfer

import (
	"context"
	"net"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/tlsbatch"
)

const (
	// clientBufferBytes is the size of a client connection's read buffer. A longer read bypasses
	// the buffer, and occurs only when at least that many body bytes are outstanding.
	clientBufferBytes = tlsbatch.SmallReadBytes
	// maxBatchBytes is how much of a block accumulates before the kernel wakes the reader. Waking
	// per packet costs more than copying the data. Batching adds no latency because only complete
	// blocks are delivered.
	maxBatchBytes = tlsbatch.MaxBatchBytes
)

// A batchConn is a client connection that uses SO_RCVLOWAT to wake long reads once per batch of
// packets. Read is not safe for concurrent use.
type batchConn struct {
	net.Conn
	raw syscall.RawConn
	low int // current SO_RCVLOWAT in bytes; 0 if unsupported
}

// dialBatched wraps the TCP connections of dial in a batchConn.
func dialBatched(dial DialFunc) DialFunc {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		c, err := dial(ctx, addr)
		if tcp, ok := c.(*net.TCPConn); ok && err == nil {
			if raw, err := tcp.SyscallConn(); err == nil {
				return &batchConn{Conn: c, raw: raw, low: 1}, nil
			}
		}
		return c, err
	}
}

// Read implements net.Conn. The kernel also wakes the reader at the end of the stream and when the
// receive window is full.
func (c *batchConn) Read(p []byte) (int, error) {
	low := 1
	if len(p) > clientBufferBytes {
		low = min(len(p), maxBatchBytes)
	}
	if low != c.low && c.low != 0 {
		c.setLow(low)
	}
	return c.Conn.Read(p)
}

func (c *batchConn) setLow(n int) {
	var err error
	if ctl := c.raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVLOWAT, n)
	}); ctl != nil || err != nil {
		n = 0 // closed or unsupported; reads still work
	}
	c.low = n
}
