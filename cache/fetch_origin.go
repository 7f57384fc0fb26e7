package cache

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// An OriginFetcher is a [chunk.Fetcher] that downloads blocks from the origin. For each request, it sends one ranged
// GET for the exact object version. It also computes the checksum that accompanies each block through the cluster.
type OriginFetcher struct {
	Geometry chunk.Geometry
	Origins  objstore.Origins
	Arena    *mem.Arena

	responses atomic.Int64 // that have begun and not ended
	blockTime atomic.Int64 // nanoseconds per block of a response's body, as a moving average
}

var _ chunk.Fetcher = (*OriginFetcher)(nil)

// peekBytes is how much of a block is read before a buffer is acquired for it.
const peekBytes = 1 << 10

// Fetch implements [chunk.Fetcher]. It holds a buffer only while a block is partly received.
func (f *OriginFetcher) Fetch(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
	o := req.Object
	off, n := f.Geometry.Bytes(o.Size, req.Span)
	body, err := f.get(ctx, req, off, n)
	if err != nil {
		return err
	}
	defer body.Close()
	f.responses.Add(1)
	defer f.responses.Add(-1)
	start := time.Now()
	peek := make([]byte, peekBytes)
	for b := req.Span.First; b < req.Span.End(); b++ {
		if err := f.block(ctx, o, b, body, peek, deliver); err != nil {
			return fmt.Errorf("read %s, block %d: %w", o.URI(), b, err)
		}
	}
	latest := int64(time.Since(start)) / int64(max(1, req.Span.Count))
	average := cmp.Or(f.blockTime.Load(), latest)
	f.blockTime.Store((3*average + latest) / 4) // a concurrent update may be lost
	return nil
}

// get requests n bytes at off of the version that req names, with the credentials of req.
func (f *OriginFetcher) get(ctx context.Context, req chunk.Request, off, n int64) (io.ReadCloser, error) {
	o := req.Object
	store, err := f.Origins.Open(ctx, objstore.BucketOf(o), req.Access)
	if err != nil {
		return nil, err
	}
	return store.Get(objstore.WithSize(ctx, o.Size), o.Key, o.ETag, off, n)
}

func (f *OriginFetcher) block(
	ctx context.Context, o chunk.Object, index uint32, body io.Reader, peek []byte, deliver chunk.Deliver,
) error {
	n := f.Geometry.BlockLen(o.Size, index)
	begin, err := io.ReadAtLeast(body, peek[:min(n, len(peek))], 1)
	if err != nil {
		return unexpected(err)
	}
	buf, err := f.Arena.Get(ctx)
	if err != nil {
		return err
	}
	defer f.Arena.Put(buf)
	data := buf[:n]
	copy(data, peek[:begin])
	if _, err := io.ReadFull(body, data[begin:]); err != nil {
		return unexpected(err)
	}
	return deliver(chunk.Block{Index: index, CRC: chunk.Checksum(data), Data: data})
}

// unexpected converts io.EOF to io.ErrUnexpectedEOF.
func unexpected(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
