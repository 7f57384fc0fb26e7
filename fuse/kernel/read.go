package kernel

import (
	"context"
	"encoding/binary"
	"errors"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
)

// A ReadReply receives the payload for one READ request. The handler may make one call, to either Alloc or Send, and
// must make it on the handler's goroutine.
type ReadReply struct {
	ctx    context.Context
	conn   *Conn
	unique uint64
	buf    *replyBuffer // from Alloc
	sent   bool
}

// Alloc returns a buffer for a payload of n bytes, which is sent when the handler returns. It waits
// while no buffer is free, so the handler should call it as late as possible. It fails if the reply
// already has a buffer, n exceeds [MaxReplyBytes], memory cannot be mapped, or the request's context
// ends during the wait.
func (r *ReadReply) Alloc(n int) (_ []byte, err error) {
	if r.buf != nil {
		return nil, errors.New("reply buffer allocated twice")
	}
	r.buf, err = r.conn.replyBuffer(r.ctx, n)
	if err != nil {
		return nil, err
	}
	return r.buf.payload()[:n], nil
}

// Send replies at once with the concatenation of parts, without copying them first. The parts should be resident in
// memory; see [Buffers]. After Send, the handler's return values are ignored.
func (r *ReadReply) Send(parts [][]byte) {
	r.sent = true
	header := make([]byte, replyHeaderBytes)
	putHeader(header, 0, r.unique)
	size := replyHeaderBytes
	for _, part := range parts {
		size += len(part)
	}
	binary.NativeEndian.PutUint32(header, uint32(size))
	_ = r.conn.reply(header, parts...)
}

func (c *Conn) serveRead(ctx context.Context, in *gofuse.ReadIn) syscall.Errno {
	if in.Size > MaxReplyBytes { // the kernel would take a short reply for the end of the file
		c.cfg.Logger.Error("FUSE read exceeds the negotiated limit", "bytes", in.Size, "limit", MaxReplyBytes)
		return c.replyStatus(in.Unique, syscall.EIO)
	}
	r := &ReadReply{ctx: ctx, conn: c, unique: in.Unique}
	defer func() {
		if r.buf != nil {
			r.buf.put()
		}
	}()
	n, status := c.cfg.FS.ReadData(ctx, in, r)
	switch {
	case r.sent:
		return 0
	case !status.Ok() || n == 0:
		return c.replyStatus(in.Unique, syscall.Errno(status))
	}
	b := r.buf.bytes()[:replyHeaderBytes+n]
	putHeader(b, 0, in.Unique)
	return c.reply(b)
}
