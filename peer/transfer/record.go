package transfer

import (
	"crypto/tls"
	"net"
	"sync"
)

// maxRecordBytes is the largest TLS 1.3 record, including its header (RFC 8446, section 5.2).
const maxRecordBytes = 5 + 1<<14 + 256

// A batchBuffer holds maxBatchBytes of payload and its TLS overhead. A connection takes one only
// while it transfers a block.
type batchBuffer [maxBatchBytes + 4<<10]byte

var batchBuffers = sync.Pool{New: func() any { return new(batchBuffer) }}

// A tlsStream reads and writes a TLS session with one system call per maxBatchBytes. On its own,
// crypto/tls makes one per 16 KiB record. It supports one reader and one writer at a time.
type tlsStream struct {
	session *tls.Conn
	records *recordConn // the connection under session
}

func (s *tlsStream) Read(p []byte) (int, error) {
	// The session may already hold up to one record of the requested bytes.
	s.records.expected = min(len(p)-maxRecordBytes, maxBatchBytes)
	return s.session.Read(p)
}

func (s *tlsStream) Write(p []byte) (written int, err error) {
	if len(p) < maxRecordBytes {
		return s.session.Write(p)
	}
	buf := batchBuffers.Get().(*batchBuffer)
	defer batchBuffers.Put(buf)
	for written < len(p) {
		s.records.cork(buf[:0])
		n, err := s.session.Write(p[written:min(len(p), written+maxBatchBytes)])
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

// A recordConn buffers TLS records between a tlsStream and its socket.
type recordConn struct {
	net.Conn

	// Owned by the reader.
	expected int // lower bound on the bytes that the current Read needs from the socket
	readBuf  *batchBuffer
	unread   []byte // within readBuf

	mu     sync.Mutex // the reader also writes, to send alerts and key updates
	corked []byte     // collects writes if not nil
}

func (c *recordConn) Read(p []byte) (int, error) {
	var err error
	if c.readBuf == nil {
		if c.expected <= maxRecordBytes {
			// A longer read would make a batchConn wait for bytes that may never be sent.
			return c.Conn.Read(p[:min(len(p), clientBufferBytes)])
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

func (c *recordConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.corked == nil {
		return c.Conn.Write(p)
	}
	c.corked = append(c.corked, p...)
	return len(p), nil
}

// cork collects writes in buf until uncork sends them.
func (c *recordConn) cork(buf []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.corked = buf
}

func (c *recordConn) uncork() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, err := c.Conn.Write(c.corked)
	c.corked = nil
	return err
}
