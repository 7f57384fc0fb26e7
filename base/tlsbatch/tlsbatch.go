// Package tlsbatch reads and writes TLS sessions with few system calls. On its own, crypto/tls makes a system call for
// each 16 KiB record, and these calls cost more CPU time than the encryption.
package tlsbatch

import (
	"crypto/tls"
	"io"
	"net"
	"sync"
)

const (
	// MaxRecordBytes is the largest TLS 1.3 record, including its header (RFC 8446, section 5.2).
	MaxRecordBytes = 5 + 1<<14 + 256
	// MaxBatchBytes is the most payload that one system call transfers.
	MaxBatchBytes = 128 << 10
	// SmallReadBytes is the most that a [Socket] reads from the network in one unbatched call. Reads are batched only
	// when [Stream.Read] is given a large buffer.
	SmallReadBytes = 16 << 10
)

// A batchBuffer holds MaxBatchBytes of payload and its TLS overhead. A connection takes one only
// while it transfers that much.
type batchBuffer [MaxBatchBytes + 4<<10]byte

var batchBuffers = sync.Pool{New: func() any { return new(batchBuffer) }}

// Copy is like [io.Copy], but moves MaxBatchBytes at a time through a pooled buffer. It returns the
// first error of dst or src, other than io.EOF from src.
func Copy(dst io.Writer, src io.Reader) (int64, error) {
	buf := batchBuffers.Get().(*batchBuffer)
	defer batchBuffers.Put(buf)
	return io.CopyBuffer(struct{ io.Writer }{dst}, struct{ io.Reader }{src}, buf[:MaxBatchBytes])
}

// A Stream reads and writes a TLS session with one system call per MaxBatchBytes. It supports one
// reader and one writer at a time, and returns the errors of the session.
type Stream struct {
	session *tls.Conn
	records *Socket
}

// NewStream returns a Stream for session. The session must have been created on top of records, which [Wrap] returns.
func NewStream(session *tls.Conn, records *Socket) *Stream { return &Stream{session, records} }

// Read implements [io.Reader].
func (s *Stream) Read(p []byte) (int, error) {
	// The session may already hold up to one record of the requested bytes.
	s.records.expected = min(len(p)-MaxRecordBytes, MaxBatchBytes)
	return s.session.Read(p)
}

// Write implements [io.Writer]. After an error, the count may omit a batch that was partly sent.
func (s *Stream) Write(p []byte) (written int, err error) {
	if len(p) < MaxRecordBytes {
		return s.session.Write(p)
	}
	buf := batchBuffers.Get().(*batchBuffer)
	defer batchBuffers.Put(buf)
	for written < len(p) {
		s.records.cork(buf[:0])
		n, err := s.session.Write(p[written:min(len(p), written+MaxBatchBytes)])
		if flushErr := s.records.uncork(); err == nil {
			err = flushErr
		}
		if err != nil {
			return written, err
		}
		written += n
	}
	return written, nil
}

// A Socket buffers TLS records between a [Stream] and the network.
type Socket struct {
	net.Conn

	// Owned by the reader.
	expected int // lower bound on the bytes that the current Read needs from the socket
	readBuf  *batchBuffer
	unread   []byte // within readBuf

	mu     sync.Mutex // the reader also writes, to send alerts and key updates
	corked []byte     // collects writes if not nil
}

// Wrap adds batching to a network connection. Create the TLS session on the result, and pass both to [NewStream].
func Wrap(socket net.Conn) *Socket { return &Socket{Conn: socket} }

// Read implements [net.Conn].
func (c *Socket) Read(p []byte) (int, error) {
	var err error
	if c.readBuf == nil {
		if c.expected <= MaxRecordBytes {
			// A longer read could make a socket with SO_RCVLOWAT wait for bytes that may never be sent.
			return c.Conn.Read(p[:min(len(p), SmallReadBytes)])
		}
		c.readBuf = batchBuffers.Get().(*batchBuffer)
		var n int
		n, err = c.Conn.Read(c.readBuf[:c.expected])
		c.unread = c.readBuf[:n]
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	if len(c.unread) > 0 {
		return n, nil
	}
	batchBuffers.Put(c.readBuf)
	c.readBuf, c.unread = nil, nil
	return n, err
}

// Write implements [net.Conn]. During a batch it only buffers p. [Stream.Write] then sends the batch and reports any
// error.
func (c *Socket) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.corked == nil {
		return c.Conn.Write(p)
	}
	c.corked = append(c.corked, p...)
	return len(p), nil
}

// cork collects writes in buf until uncork sends them.
func (c *Socket) cork(buf []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.corked = buf
}

func (c *Socket) uncork() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, err := c.Conn.Write(c.corked)
	c.corked = nil
	return err
}
