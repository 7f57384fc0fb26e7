package objects

import (
	"context"
	"fmt"
	"io"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/fuse/readonly/namespace"
	"github.com/shardwell/shardwell/fuse/readonly/tarindex"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Tars returns a view of indexes that reads archives as p when it has to build an index, with
// the memory of tenant.
func Tars(indexes *tarindex.Cache, c *cache.Cache, p *auth.Principal, tenant string) namespace.Tars {
	return cachedTars{indexes, c, p, tenant}
}

type cachedTars struct {
	indexes   *tarindex.Cache
	cache     *cache.Cache
	principal *auth.Principal
	tenant    string
}

func (t cachedTars) Index(ctx context.Context, obj chunk.Object) (*tarindex.Index, error) {
	open := func() (*cache.File, error) { return t.cache.OpenAs(obj, t.principal.Identity) }
	who := tarindex.Requester{Identity: t.principal.Identity(), Tenant: t.tenant}
	return t.indexes.Index(ctx, obj, who, func() (tarindex.Source, error) {
		f, err := open()
		if err != nil {
			return nil, err
		}
		return &tarSource{File: f, reopen: open}, nil
	})
}

// A tarSource reopens its file after each seek. That resets readahead, so a scan does not fetch
// the member data that it skips. It is not safe for concurrent use.
type tarSource struct {
	*cache.File
	reopen func() (*cache.File, error)
	next   int64 // end of the previous read
}

func (s *tarSource) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	if off != s.next {
		f, err := s.reopen()
		if err != nil {
			return 0, err
		}
		s.Close()
		s.File = f
	}
	s.next = off + int64(len(p))
	return s.File.ReadAt(ctx, p, off)
}

// originTars indexes archives directly from a store.
type originTars struct{ store objstore.Store }

func (o originTars) Index(ctx context.Context, obj chunk.Object) (*tarindex.Index, error) {
	x, err := tarindex.Scan(obj.Size, readStepBytes, func(p []byte, off int64) error {
		body, err := o.store.Get(ctx, obj.Key, obj.ETag, off, int64(len(p)))
		if err != nil {
			return err
		}
		defer body.Close()
		_, err = io.ReadFull(body, p)
		return err
	})
	if err == nil {
		err = x.Err()
	}
	if err != nil {
		return nil, fmt.Errorf("index %s: %w", obj.URI(), err)
	}
	return x, nil
}
