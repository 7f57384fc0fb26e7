package origin

import (
	"context"
	"io"

	"github.com/shardwell/shardwell/objstore"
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

func (m monitored) Head(ctx context.Context, key string) (objstore.Info, error) {
	end := m.beginMetadata()
	info, err := m.Store.Head(ctx, key)
	end(ctx, err)
	return info, err
}

func (m monitored) List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	end := m.beginMetadata()
	page, err := m.Store.List(ctx, req)
	end(ctx, err)
	return page, err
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
