package origin

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// monitored is a store that reports the outcome of each request to a Health. If the store answers
// Head and List from memory, their success says nothing about the origin.
type monitored struct {
	objstore.Store
	health *Health
	bucket objstore.Bucket
}

func (m monitored) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	end := m.health.begin(m.bucket)
	body, err := m.Store.Get(ctx, key, etag, off, n)
	end(ctx, err)
	return body, err
}

func (m monitored) Head(ctx context.Context, key string) (info objstore.Info, err error) {
	err = m.query(ctx, func(ctx context.Context) error {
		info, err = m.Store.Head(ctx, key)
		return err
	})
	return info, err
}

func (m monitored) List(ctx context.Context, req objstore.ListRequest) (page objstore.Page, err error) {
	err = m.query(ctx, func(ctx context.Context) error {
		page, err = m.Store.List(ctx, req)
		return err
	})
	return page, err
}

// query runs a metadata request. It abandons an overdue one once this node is cut off, because a connection whose
// packets are dropped would use up the time in which a peer can answer instead.
func (m monitored) query(ctx context.Context, request func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	overdue := time.AfterFunc(m.health.timers.overdue(), func() {
		for backoff.Sleep(ctx, m.health.timers.probeDelay()) == nil {
			if m.health.Unreachable(m.bucket) && !objstore.IsDown(m.health.State(m.bucket)) {
				cancel(chunk.ErrOriginUnreachable)
			}
		}
	})
	defer overdue.Stop()
	end := m.beginMetadata()
	err := request(ctx)
	end(ctx, err)
	if err != nil && errors.Is(context.Cause(ctx), chunk.ErrOriginUnreachable) {
		return chunk.ErrOriginUnreachable
	}
	return err
}

func (m monitored) beginMetadata() (end func(context.Context, error)) {
	if !m.bucket.Traits().ListsWhole {
		return m.health.begin(m.bucket)
	}
	return func(ctx context.Context, err error) {
		if ctx.Err() == nil && isFailure(err) {
			m.health.suspect(m.bucket)
		}
	}
}
