package objstore

import (
	"context"
	"io"
	"sync/atomic"
)

// Stats counts origin requests. The zero value is ready to use.
type Stats struct {
	Requests [NumOps][NumClasses]atomic.Int64 // by outcome; a GET counts when its body opens
	Bytes    atomic.Int64                     // body bytes read
	Hedges   atomic.Int64                     // duplicate requests sent by a [Hedger]
}

// Count is a [Store] that records its requests in a [Stats].
type Count struct {
	store Store
	stats *Stats
}

// NewCount wraps store. Several wrappers may share stats.
func NewCount(store Store, stats *Stats) *Count { return &Count{store: store, stats: stats} }

func (c *Count) done(ctx context.Context, op Op, err error) {
	if IsHedge(ctx) {
		c.stats.Hedges.Add(1)
	}
	c.stats.Requests[op][ClassOf(err)].Add(1)
}

// Get implements [Store].
func (c *Count) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	body, err := c.store.Get(ctx, key, etag, off, n)
	c.done(ctx, OpGet, err)
	if err != nil {
		return nil, err
	}
	return &countBody{body, c.stats}, nil
}

// Head implements [Store].
func (c *Count) Head(ctx context.Context, key string) (Info, error) {
	info, err := c.store.Head(ctx, key)
	c.done(ctx, OpHead, err)
	return info, err
}

// List implements [Store].
func (c *Count) List(ctx context.Context, req ListRequest) (Page, error) {
	page, err := c.store.List(ctx, req)
	c.done(ctx, OpList, err)
	return page, err
}

type countBody struct {
	io.ReadCloser
	stats *Stats
}

func (b *countBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.stats.Bytes.Add(int64(n))
	return n, err
}
