package transfer

import (
	"context"
	"net/http"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// generatedOrigin is the origin of objects that a server makes up. No real origin has this form.
const generatedOrigin = "generated"

// FetchGenerated requests size bytes, at most one chunk, that the member generates in memory. It exercises
// the connections, framing, checksums and rate limit of [Client.Fetch], and fails in the same ways.
func (c *Client) FetchGenerated(ctx context.Context, to Target, size int64, deliver chunk.Deliver) error {
	return c.Fetch(ctx, to, Request{Request: c.generated(size)}, deliver)
}

func (c *Client) generated(size int64) chunk.Request {
	obj := chunk.Object{Origin: generatedOrigin, Size: size}
	return chunk.Request{
		Object: obj, ID: obj.ID(), Span: c.cfg.Geometry.ChunkSpan(size, 0), OnlyIfCached: true,
		Access: chunk.Access{Identity: chunk.NoIdentity},
	}
}

// serveSpan is like [chunk.BlockServer.ServeBlocks], and also serves generated objects.
func (s *Server) serveSpan(ctx context.Context, req chunk.Request, send func(chunk.BlockRef) error) error {
	if req.Object.Origin != generatedOrigin {
		return s.cfg.Blocks.ServeBlocks(ctx, req, send)
	}
	zeros := make([]byte, s.cfg.Geometry.BlockBytes)
	var block chunk.BlockRef
	for index := req.Span.First; index < req.Span.End(); index++ {
		if n := s.cfg.Geometry.BlockLen(req.Object.Size, index); n != block.Len { // stored blocks have their CRC too
			block = chunk.BlockRef{Data: zeros[:n], Len: n, CRC: chunk.Checksum(zeros[:n]), Hit: true}
		}
		block.Index = index
		if err := send(block); err != nil {
			return err
		}
	}
	return nil
}

// maxOriginTestTime limits the download for [Client.TestOrigin].
const maxOriginTestTime = 2 * time.Second

// TestOrigin has a member download the blocks of req with a new origin request, and discard them. It returns when
// that download has ended. It fails like [Client.Promote], and also if the download fails or takes more than 2 s.
func (c *Client) TestOrigin(ctx context.Context, to Target, req chunk.Request) error {
	r := Request{Request: req}
	_, err := c.call(ctx, to, http.MethodPost, r.target(originPath), c.headers(to, r))
	return err
}

// An originReader is a [chunk.BlockServer] that reads origins.
type originReader interface {
	OriginProgress() (bytes, responses int64)
	TestOrigin(context.Context, chunk.Request) error
}

func (s *Server) testOrigin(ctx context.Context, req chunk.Request) error {
	ctx, cancel := context.WithTimeout(ctx, maxOriginTestTime)
	defer cancel()
	cache, ok := s.cfg.Blocks.(originReader)
	if !ok {
		return invalid("this node makes no test downloads")
	}
	return cache.TestOrigin(ctx, req)
}
