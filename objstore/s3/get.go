package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Get implements [objstore.Store].
func (s *Store) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	body, err := s.get(ctx, key, etag, off, n)
	if err != nil {
		return nil, s.fail(objstore.OpGet, key, err)
	}
	return body, nil
}

func (s *Store) get(ctx context.Context, key, tag string, off, n int64) (io.ReadCloser, error) {
	q, err := getQuery(key, tag, off, n)
	if err != nil {
		return nil, err
	}
	if s.skipIfMatch.Load() {
		delete(q.header, "If-Match")
	}
	x := s.do(ctx, q)
	if x.status == http.StatusPreconditionFailed && q.header["If-Match"] != "" &&
		!errors.Is(checkVersion(x.header, chunk.ParseVersion(tag)), objstore.ErrChanged) {
		// If-Match never matches on servers with weak or unquoted ETags. It is safe to omit,
		// because openRange checks the version of the response.
		head := s.do(ctx, query{op: objstore.OpHead, method: http.MethodHead, key: key, params: q.params})
		if !head.failed() && checkVersion(head.header, chunk.ParseVersion(tag)) == nil {
			s.skipIfMatch.Store(true)
			return s.get(ctx, key, tag, off, n)
		}
	}
	if x.failed() {
		return nil, failure(objstore.OpGet, x)
	}
	return s.openRange(x, tag, off, n)
}

// getQuery builds the request for a range of the version tag.
func getQuery(key, tag string, off, n int64) (query, error) {
	if err := checkKey(key); err != nil {
		return query{}, err
	}
	v := chunk.ParseVersion(tag)
	if off < 0 || n <= 0 || chunk.ContentTag(tag) == "" || v.String() != tag || cleanETag(v.ETag) != v.ETag {
		return query{}, invalid("range [%d, +%d) of version %q", off, n, tag)
	}
	q := query{op: objstore.OpGet, method: http.MethodGet, key: key,
		header: map[string]string{"Range": fmt.Sprintf("bytes=%d-%d", off, off+n-1)}}
	if v.ETag != "" {
		q.header["If-Match"] = `"` + v.ETag + `"`
	}
	if v.ID != "" {
		q.params = url.Values{"versionId": {v.ID}}
	}
	return q, nil
}

// rangeGrace is how long a server may ignore every Range header before that is a permanent error.
// Caching proxies ignore it briefly while they fill.
const rangeGrace = 3 * time.Second

var errRangeIgnored = errors.New("the server ignored the Range header")

// openRange returns the body of a 2xx response if it is the requested range of the version tag.
func (s *Store) openRange(x *exchange, tag string, off, n int64) (io.ReadCloser, error) {
	err := cmp.Or(checkVersion(x.header, chunk.ParseVersion(tag)), checkRange(x, off, n))
	if err == nil {
		if x.header.Get("Content-Range") != "" {
			s.rangesWork.Store(true)
		}
		return &exactBody{body: x.body, left: n}, nil
	}
	defer x.discard()
	if embedded := embeddedError(objstore.OpGet, x); embedded != nil {
		return nil, embedded
	}
	switch {
	case errors.Is(err, errNoValidator) && x.header.Get("Content-Range") != "":
		return nil, invalid("%w", err)
	case errors.Is(err, errRangeIgnored) && !s.rangesWork.Load():
		s.rangeIgnoredAt.CompareAndSwap(nil, new(time.Now()))
		if time.Since(*s.rangeIgnoredAt.Load()) > rangeGrace {
			return nil, invalid("%w", err)
		}
	}
	return nil, err
}

// checkRange verifies that the headers of x describe the bytes [off, off+n).
func checkRange(x *exchange, off, n int64) error {
	length, contentRange := x.header.Get("Content-Length"), x.header.Get("Content-Range")
	wantLength := strconv.FormatInt(n, 10)
	switch {
	case x.status != http.StatusOK && x.status != http.StatusPartialContent:
		return fmt.Errorf("unexpected status %d for a range request", x.status)
	case x.status == http.StatusOK && contentRange == "": // the whole object
		if off != 0 || length != wantLength {
			return errRangeIgnored
		}
		return nil
	}
	// rclone sends partial content with status 200, so only Content-Range counts.
	first, last, err := parseContentRange(contentRange)
	switch {
	case err != nil:
		return err
	case first != off || last != off+n-1:
		return fmt.Errorf("requested bytes %d-%d, received %d-%d", off, off+n-1, first, last)
	case length != "" && length != wantLength:
		return fmt.Errorf("requested %d bytes, but Content-Length is %s", n, clip(length))
	}
	return nil
}

// parseContentRange parses "bytes 0-99/1000" or "bytes 0-99/*".
func parseContentRange(v string) (first, last int64, err error) {
	rest, ok := strings.CutPrefix(v, "bytes ")
	span, _, ok2 := strings.Cut(rest, "/")
	from, to, ok3 := strings.Cut(strings.TrimSpace(span), "-")
	if ok && ok2 && ok3 {
		first, err = strconv.ParseInt(from, 10, 64)
		if err == nil {
			last, err = strconv.ParseInt(to, 10, 64)
		}
		if err == nil && first >= 0 && last >= first {
			return first, last, nil
		}
	}
	return 0, 0, fmt.Errorf("invalid Content-Range %q", clip(v))
}

var errLong = errors.New("the body is longer than the range")

// exactBody yields exactly left bytes or an error other than io.EOF. It withholds the final bytes
// until it has seen the end of the body.
type exactBody struct {
	body io.ReadCloser
	left int64
	err  error
}

func (b *exactBody) Read(p []byte) (int, error) {
	if b.err != nil {
		return 0, b.err
	}
	if len(p) == 0 {
		return 0, nil
	}
	if int64(len(p)) > b.left {
		p = p[:b.left]
	}
	n, err := b.body.Read(p)
	b.left -= int64(n)
	if b.left == 0 {
		if err == nil {
			err = expectEOF(b.body)
		}
		b.err = err // io.EOF on success
		if err != io.EOF {
			return 0, err
		}
		return n, nil
	}
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		b.err = fmt.Errorf("body ended %d bytes early: %w", b.left, err)
	}
	return n, b.err
}

// expectEOF returns io.EOF if body has no more data.
func expectEOF(body io.Reader) error {
	var one [1]byte
	for range 16 { // Read may return 0, nil
		n, err := body.Read(one[:])
		if n > 0 {
			return errLong
		}
		if err != nil {
			return err
		}
	}
	return io.ErrNoProgress
}

func (b *exactBody) Close() error { return b.body.Close() }

// cleanETag removes the quotes and the weak prefix that some proxies add. It returns "" for an ETag
// that cannot be sent in a header or stored in a version tag.
func cleanETag(v string) string {
	v = strings.Trim(strings.TrimPrefix(strings.TrimSpace(v), "W/"), `"`)
	if len(v) > maxETagBytes || strings.ContainsFunc(v, func(c rune) bool { return c == '"' || c < ' ' || c == 0x7f }) {
		return ""
	}
	return v
}

// parseTime parses a date in a header or listing. It returns the zero time on failure.
func parseTime(v string) time.Time {
	for _, layout := range [...]string{http.TimeFormat, time.RFC3339Nano, "2006-01-02T15:04:05.999999999", time.RFC1123Z, time.RFC1123} {
		if t, err := time.Parse(layout, v); err == nil {
			return t.UTC()
		}
	}
	return time.Time{}
}
