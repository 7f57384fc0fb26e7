package s3

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// Head implements [objstore.Store].
func (s *Store) Head(ctx context.Context, key string) (objstore.Info, error) {
	info, err := s.head(ctx, key)
	if err != nil {
		return objstore.Info{}, s.fail(objstore.OpHead, key, err)
	}
	return info, nil
}

func (s *Store) head(ctx context.Context, key string) (objstore.Info, error) {
	if err := checkKey(key); err != nil {
		return objstore.Info{}, err
	}
	x := s.do(ctx, query{op: objstore.OpHead, method: http.MethodHead, key: key})
	if !x.failed() {
		if info, err := s.parseInfo(key, x.header); err == nil {
			return info, nil
		}
	} else if !inconclusive(x) {
		return objstore.Info{}, failure(objstore.OpHead, x)
	}
	// A GET of the first byte yields either the metadata or an error body with the reason.
	q := query{op: objstore.OpGet, method: http.MethodGet, key: key, header: map[string]string{"Range": "bytes=0-0"}}
	if x = s.do(ctx, q); x.status == http.StatusRequestedRangeNotSatisfiable { // an empty object
		q.header = nil
		x = s.do(ctx, q)
	}
	if x.failed() {
		return objstore.Info{}, failure(objstore.OpHead, x)
	}
	defer x.discard()
	if contentRange := x.header.Get("Content-Range"); contentRange != "" || x.status == http.StatusPartialContent {
		_, size, _ := strings.Cut(contentRange, "/")
		x.header.Set("Content-Length", size)
	}
	info, err := s.parseInfo(key, x.header)
	if err != nil {
		return info, cmp.Or(embeddedError(objstore.OpHead, x), err)
	}
	return info, nil
}

// inconclusive reports whether a failed HEAD leaves the reason open or may be specific to HEAD.
func inconclusive(x *exchange) bool {
	if x.err != nil {
		return false
	}
	r := parseError(x)
	return r.class() == objstore.ErrInvalid || r.code == "" && x.status == http.StatusForbidden
}

// parseInfo returns the metadata in the headers of a response for a whole object.
func (s *Store) parseInfo(key string, h http.Header) (objstore.Info, error) {
	if err := checkEncoding(h); err != nil {
		return objstore.Info{}, err
	}
	size, err := strconv.ParseInt(h.Get("Content-Length"), 10, 64)
	if err != nil || size < 0 || size > chunk.MaxObjectBytes {
		return objstore.Info{}, fmt.Errorf("invalid object size %q in the response", httpio.Clip(h.Get("Content-Length")))
	}
	info := objstore.Info{Key: key, Size: size, ModTime: parseTime(h.Get("Last-Modified"))}
	if info.ETag = s.version(cleanETag(h.Get("ETag")), info.ModTime).String(); info.ETag == "" {
		return objstore.Info{}, invalid("%w", errNoValidator)
	}
	return info, nil
}
