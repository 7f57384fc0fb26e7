package objects

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const readStepBytes = 1 << 20

// Read streams one object through the cache. It calls begin with the object's metadata and then write with consecutive
// parts of its data. write must not retain its argument. Read stops at the first error from authentication, the cache
// or a callback, so write may have received only part of the data. Origin errors match the sentinels of [objstore].
// A link can be read only as req.Name; in req.URI, it causes an [objstore.LinkError].
func (s *Service) Read(
	ctx context.Context, req ReadRequest, begin func(Entry) error, write func([]byte) error,
) error {
	r, err := s.authenticate(ctx, req.URI, req.Options, req.Credentials, req.RefuseStale)
	if err != nil {
		return err
	}
	defer r.principal.Close()
	key := r.key
	if req.Name != "" && key != "" && !strings.HasSuffix(key, "/") {
		key += "/"
	}
	info := objstore.Info{Key: key + req.Name, Size: req.Listed.Size, ETag: req.Listed.Version}
	isSmallFile := info.Size > 0 && info.Size <= readStepBytes && info.Size != objstore.LinkBytes
	if info.ETag == "" || !isSmallFile || r.principal.AuthTTL() > 0 {
		info, err = r.authorize(ctx, info.Key)
	}
	if req.Name == "" && (info.LinkTarget != "" || errors.Is(err, objstore.ErrNotExist)) {
		if err := objstore.CheckNoLink(ctx, r.metadata, r.query(), key); err != nil {
			return err
		}
	}
	if err != nil {
		return withURI(r.uri, err)
	}
	if err := begin(entry(req.Name, info)); err != nil {
		return err
	}
	return s.stream(ctx, r.principal.Bucket().Object(info), nodeData{s.Cache, r.principal, r.unshared}, write)
}

func (s *Service) stream(ctx context.Context, obj chunk.Object, data nodeData, write func([]byte) error) error {
	defer s.Exempt(ctx, obj)()
	f, err := data.open(obj)
	if err != nil {
		return err
	}
	defer f.Close()
	f.Prefetch(0, obj.Size)
	buf := make([]byte, min(readStepBytes, obj.Size))
	for off := int64(0); off < obj.Size; {
		part := buf[:min(int64(len(buf)), obj.Size-off)]
		if n, err := f.ReadAt(ctx, part, off); n < len(part) {
			return fmt.Errorf("get %s: %w", obj.URI(), err)
		}
		if err := write(part); err != nil {
			return err
		}
		off += int64(len(part))
	}
	return nil
}

// Data returns a data source through which a mount reads from c. Its origin requests use the identity of p. For the
// files that match unshared, see [cache.File.SetUnshared].
func Data(c *cache.Cache, p *auth.Principal, unshared config.Patterns) fuse.Data {
	return nodeData{c, p, unshared}
}

type nodeData struct {
	cache     *cache.Cache
	principal *auth.Principal
	unshared  config.Patterns
}

func (d nodeData) open(obj chunk.Object) (*cache.File, error) {
	f, err := d.cache.OpenAs(obj, d.principal.Identity)
	if err != nil {
		return nil, err
	}
	if d.unshared.Match(obj.Key) {
		f.SetUnshared()
	}
	f.MarkRead()
	return f, nil
}

var _ fuse.WholeReader = nodeData{}

func (d nodeData) ReadWhole(ctx context.Context, obj chunk.Object, bytes, requests *atomic.Int64) fuse.Content {
	if d.unshared.Match(obj.Key) {
		return nil
	}
	access := chunk.Access{Identity: d.principal.Identity()}
	req := chunk.Request{Object: obj, Access: access, Cost: bytes, Requests: requests}
	if whole := d.cache.ReadWhole(ctx, req); whole != nil {
		return whole
	}
	return nil
}

func (d nodeData) Open(obj chunk.Object) (fuse.File, error) {
	f, err := d.open(obj)
	if err != nil {
		return nil, err
	}
	f.StoreOnSecondRead() // in a shuffled epoch, a file rarely returns to the same node
	return f, nil
}
