package transfer

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/meter"
	"github.com/shardwell/shardwell/base/tlsbatch"
	"github.com/shardwell/shardwell/peer/connlimit"
)

// A duplexConn is a socket whose two directions can be layered independently.
//
// Close closes the socket without a TLS close_notify alert, which could block on an unresponsive
// peer. Both protocols declare message lengths, so they detect truncation.
type duplexConn struct {
	net.Conn
	r io.Reader
	w io.Writer
}

func (c *duplexConn) Read(p []byte) (int, error)  { return c.r.Read(p) }
func (c *duplexConn) Write(p []byte) (int, error) { return c.w.Write(p) }

// ReadFrom sends the body of a push.
func (c *duplexConn) ReadFrom(src io.Reader) (int64, error) { return tlsbatch.Copy(c.w, src) }

// A serverConn is a connection that a Port has admitted.
type serverConn struct {
	duplexConn
	raw       syscall.RawConn // for sendfile; nil if responses are encrypted
	plaintext bool            // both ends enabled Security.PlaintextBlocks
	accepted  time.Time
	slot      *connlimit.Slot
	release   func() // frees slot; idempotent
	held      []byte // if not nil, collects writes; see hold
}

type connKey struct{}

// connContext is the ConnContext function for the server on [Port.HTTP1].
func connContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// prepareResponse enforces maxConnectionAge and reports whether the response bypasses TLS. Such a
// response must omit error messages, which can quote an origin request.
func prepareResponse(w http.ResponseWriter, r *http.Request) (plaintext bool) {
	c, ok := r.Context().Value(connKey{}).(*serverConn)
	if ok && time.Since(c.accepted) > maxConnectionAge {
		w.Header().Set("Connection", "close")
	}
	return ok && c.plaintext
}

func (c *serverConn) Write(p []byte) (int, error) {
	c.slot.Touch()
	if c.held != nil {
		c.held = append(c.held, p...)
		return len(p), nil
	}
	return c.w.Write(p)
}

// heldBuffers has buffers for [serverConn.hold].
var heldBuffers = sync.Pool{New: func() any { return new(make([]byte, 0, 4<<10)) }}

// hold holds back writes, so that they go out together with the next fileFrame, or when the caller calls release.
// Otherwise net/http would flush the response header separately, which costs a small file another packet and another
// wakeup of the receiver.
func (c *serverConn) hold() (release func() error) {
	buf := heldBuffers.Get().(*[]byte)
	c.held = (*buf)[:0]
	return func() (err error) {
		defer heldBuffers.Put(buf)
		if len(c.held) > 0 {
			_, err = c.w.Write(c.held)
			*buf = c.held
		}
		c.held = nil
		return err
	}
}

func (c *serverConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}

// ReadFrom sends src, with sendfile if it is a frame and the connection allows it.
func (c *serverConn) ReadFrom(src io.Reader) (n int64, err error) {
	f := frameOf(src)
	if f == nil {
		return io.Copy(struct{ io.Writer }{c}, src) // Write keeps the order of held bytes
	}
	c.slot.Touch()
	held := int64(len(c.held))
	if held > 0 {
		f.head = append(c.held, f.head...)
		c.held = nil
	}
	if c.raw != nil {
		n, err = c.sendFrame(f)
	} else {
		n, err = tlsbatch.Copy(c.w, f)
	}
	return max(0, n-held), err
}

// frameOf returns the frame that src reads in full, or nil. Package net/http limits a source to the rest of the
// response's Content-Length.
func frameOf(src io.Reader) *fileFrame {
	limited, ok := src.(*io.LimitedReader)
	if !ok {
		return nil
	}
	f, ok := limited.R.(*fileFrame)
	if !ok || f.size() > limited.N {
		return nil
	}
	return f
}

// A fileFrame is the unsent part of a frame: a header and a range of a file. It keeps its own
// offset so that concurrent responses can share the file.
type fileFrame struct {
	head  []byte
	file  *os.File
	off   int64
	n     int64
	reads *meter.Meter // see chunk.BlockRef
	bySys int64        // payload bytes sent with sendfile
}

func (f *fileFrame) size() int64 { return int64(len(f.head)) + f.n }

// Read copies the frame when sendfile cannot be used.
func (f *fileFrame) Read(p []byte) (int, error) {
	head := copy(p, f.head)
	f.head = f.head[head:]
	p = p[head:]
	if head > 0 && int64(len(p)) < f.n { // a payload of several batches stays aligned
		return head, nil
	}
	if f.n == 0 {
		return head, io.EOF
	}
	if int64(len(p)) > f.n {
		p = p[:f.n]
	}
	f.reads.Begin()
	n, err := f.file.ReadAt(p, f.off)
	f.reads.End(0)
	f.off += int64(n)
	f.n -= int64(n)
	if err == io.EOF && n < len(p) {
		err = io.ErrUnexpectedEOF // the file was truncated
	} else if err == io.EOF {
		err = nil
	}
	return head + n, err
}

// sendFrame sends f with sendfile. It writes the header with MSG_MORE so that the header shares a
// TCP segment with the payload.
func (c *serverConn) sendFrame(f *fileFrame) (written int64, err error) {
	for len(f.head) > 0 {
		n, err := c.writeMore(f.head)
		f.head = f.head[n:]
		written += int64(n)
		if err != nil {
			return written, err
		}
	}
	file, err := f.file.SyscallConn()
	if err != nil {
		return written, err
	}
	var sendErr error
	// Control keeps the descriptor open during the call.
	err = file.Control(func(fd uintptr) {
		for f.n > 0 && sendErr == nil {
			var n int
			n, sendErr = c.sendFile(int(fd), f)
			f.n -= int64(n)
			f.bySys += int64(n)
			written += int64(n)
			if sendErr == nil && n == 0 {
				sendErr = io.ErrUnexpectedEOF
			}
		}
	})
	if err == nil {
		err = sendErr
	}
	if isNotSupported(err) && f.n > 0 {
		n, err := tlsbatch.Copy(c.w, f)
		return written + n, err
	}
	return written, err
}

// isNotSupported reports whether err means that the file system lacks sendfile.
func isNotSupported(err error) bool {
	return err == unix.EINVAL || err == unix.ENOSYS || err == unix.EOPNOTSUPP
}

// writeMore writes a prefix of p with MSG_MORE.
func (c *serverConn) writeMore(p []byte) (n int, err error) {
	werr := c.raw.Write(func(fd uintptr) bool {
		for {
			n, err = unix.SendmsgN(int(fd), p, nil, nil, unix.MSG_MORE|unix.MSG_NOSIGNAL)
			if err != unix.EINTR {
				return err != unix.EAGAIN
			}
		}
	})
	if werr != nil {
		return 0, werr
	}
	return max(n, 0), err
}

// sendFile sends a part of the payload of f from the descriptor of its file, and advances f.off. It waits for socket
// buffer space until the write deadline.
func (c *serverConn) sendFile(file int, f *fileFrame) (sent int, err error) {
	const maxCall = 1 << 30 // sendfile transfers less than 2 GiB per call
	werr := c.raw.Write(func(fd uintptr) bool {
		for {
			f.reads.Begin() // the socket does not block, so the call waits only for the disk
			sent, err = unix.Sendfile(int(fd), file, &f.off, int(min(f.n, maxCall)))
			f.reads.End(0)
			if err != unix.EINTR {
				return err != unix.EAGAIN
			}
		}
	})
	if werr != nil {
		return 0, werr
	}
	return max(sent, 0), err
}
