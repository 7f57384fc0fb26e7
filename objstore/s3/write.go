package s3

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

const (
	// writeIDHeader holds a unique ID that starts with the time of the write. It identifies a write
	// whose response was lost, and orders objects with the same Last-Modified.
	writeIDHeader = "X-Amz-Meta-Shardwell-Write"
	// positionHeader holds the argument of [Writer.At] in 16 hexadecimal digits.
	positionHeader = "X-Amz-Meta-Shardwell-Position"
	// maxWriteRequests bounds the concurrent write requests of a Store.
	maxWriteRequests = 128
	// maxResultBytes fits a page of 1000 multipart uploads with the longest keys.
	maxResultBytes = 4 << 20
)

// A Writer implements [objstore.Writer] with conditional requests. It streams content, so its
// memory use does not depend on the object size.
type Writer struct {
	Loads *objstore.LoadLimiter // may be set before the first call

	store    *Store
	timeout  time.Duration
	stats    *objstore.WriteStats
	position string // value of positionHeader, or ""
}

// Writer returns a writer that retries each request for timeout, which must be positive.
func (s *Store) Writer(timeout time.Duration, stats *objstore.WriteStats) *Writer {
	return &Writer{store: s, timeout: timeout, stats: stats}
}

// A result holds the fields of all responses that a Writer uses.
type result struct {
	header   http.Header
	ETag     string
	UploadID string `xml:"UploadId"`
	Upload   []struct {
		Key, Initiated string
		UploadID       string `xml:"UploadId"`
	}
}

// call sends q with retries when one of the store's write slots is free.
func (w *Writer) call(ctx context.Context, q query) (result, error) {
	select {
	case w.store.writeSlots <- struct{}{}:
		defer func() { <-w.store.writeSlots }()
		return w.callNow(ctx, q)
	case <-ctx.Done():
		return result{}, ctx.Err()
	}
}

func (w *Writer) callNow(ctx context.Context, q query) (res result, err error) {
	if q.key != "" || q.method != http.MethodGet {
		if err := checkKey(q.key); err != nil {
			return res, err
		}
	}
	if q.body != nil {
		hash := sha256.New()
		if _, err := io.CopyN(hash, io.NewSectionReader(q.body, 0, q.body.Size()), q.body.Size()); err != nil {
			return res, fmt.Errorf("read content of %q: %w", q.key, err)
		}
		q.bodySHA256 = hex.EncodeToString(hash.Sum(nil))
	}
	attempts := 0
	err = objstore.Repeat(ctx, w.timeout, func() (err error) {
		if attempts++; attempts > 1 {
			w.stats.Retries.Add(1)
		}
		res, err = w.attempt(ctx, q)
		return httpio.Transient(ctx, err)
	})
	if err != nil {
		return res, fmt.Errorf("%s s3://%s/%s: %w", q.method, w.store.cfg.Bucket, q.key, err)
	}
	if q.method == http.MethodPut && q.body != nil {
		w.stats.Bytes.Add(q.body.Size())
	}
	return res, nil
}

func (w *Writer) attempt(ctx context.Context, q query) (res result, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// The transport has no timeout for a server that stops reading the request.
	stall := time.AfterFunc(w.timeout, cancel)
	if q.body != nil {
		q.body = io.NewSectionReader(watchedReader{q.body, stall, w.timeout}, 0, q.body.Size())
	}
	x := w.store.do(ctx, q)
	stall.Stop()
	defer x.discard()
	if x.failed() {
		return res, failure(objstore.OpHead, x) // as for HEAD, statuses have their usual meaning
	}
	res = result{header: x.header, ETag: x.header.Get("ETag")}
	if q.method == http.MethodHead {
		return res, nil
	}
	data, err := io.ReadAll(io.LimitReader(x.body, maxResultBytes))
	switch root := rootElement(data); {
	case err != nil:
	case root == "Error": // copies and completions can fail after status 200
		x.errorBody = data
		err = failure(objstore.OpHead, x)
	case root != "":
		err = xml.Unmarshal(data, &res)
	case q.method == http.MethodPost || q.header[copySourceHeader] != "":
		err = errors.New("the response has no result")
	}
	return res, err
}

// A watchedReader postpones a timer on each read.
type watchedReader struct {
	io.ReaderAt
	timer   *time.Timer
	timeout time.Duration
}

func (r watchedReader) ReadAt(p []byte, off int64) (int, error) {
	r.timer.Reset(r.timeout)
	return r.ReaderAt.ReadAt(p, off)
}

func quotedETag(version string) string { return `"` + chunk.ParseVersion(version).ETag + `"` }

// Put implements [objstore.Writer].
func (w *Writer) Put(ctx context.Context, key string, content *io.SectionReader, previous string) (objstore.Info, error) {
	return w.write(ctx, upload{key: key, size: content.Size(), previous: previous, metadata: map[string]string{},
		setContent: func(q *query, off, n int64) { q.body = io.NewSectionReader(content, off, n) }})
}

// write performs an upload and returns the version that it created.
func (w *Writer) write(ctx context.Context, u upload) (objstore.Info, error) {
	w.mark(u.metadata)
	res, err := w.send(ctx, u)
	return w.confirm(ctx, u, res, err)
}

// mark adds the headers that identify a new write to metadata, and returns metadata.
func (w *Writer) mark(metadata map[string]string) map[string]string {
	metadata[writeIDHeader] = fmt.Sprintf("%016x-%s", time.Now().UnixNano(), rand.Text())
	if delete(metadata, positionHeader); w.position != "" {
		metadata[positionHeader] = w.position
	}
	return metadata
}

// confirm returns the version that u created, given the outcome of its last request.
func (w *Writer) confirm(ctx context.Context, u upload, res result, err error) (objstore.Info, error) {
	id := u.metadata[writeIDHeader]
	if err != nil && !objstore.IsPermanent(err) {
		return objstore.Info{}, err
	}
	// The version tag may include Last-Modified, which only a HEAD returns. The HEAD also detects
	// a retry that was rejected because an earlier attempt had succeeded.
	etag := cleanETag(res.ETag)
	head, headErr := w.call(ctx, query{method: http.MethodHead, key: u.key})
	switch {
	case headErr == nil && head.header.Get(writeIDHeader) == id && (err != nil || cleanETag(head.ETag) == etag):
		return w.store.parseInfo(u.key, head.header)
	case errors.Is(err, objstore.ErrNotExist): // If-Match on a deleted object
		return objstore.Info{}, fmt.Errorf("write %q: %w", u.key, objstore.ErrChanged)
	case err != nil || etag == "":
		return objstore.Info{}, cmp.Or(err, errNoValidator)
	}
	return objstore.Info{Key: u.key, Size: u.size, ETag: etag, ModTime: time.Now()}, nil
}

// Delete implements [objstore.Writer]. Some servers ignore If-Match on DELETE, so it also checks
// the version with a HEAD. Such a server can still lose a write between the two requests.
func (w *Writer) Delete(ctx context.Context, key, version string) error {
	q := query{method: http.MethodDelete, key: key}
	if version != "" {
		switch head, err := w.call(ctx, query{method: http.MethodHead, key: key}); {
		case errors.Is(err, objstore.ErrNotExist):
			return nil
		case err != nil:
			return err
		case quotedETag(cleanETag(head.ETag)) != quotedETag(version):
			return fmt.Errorf("delete %q: %w", key, objstore.ErrChanged)
		}
		q.header = map[string]string{"If-Match": quotedETag(version)}
	}
	_, err := w.call(ctx, q)
	if r, ok := errors.AsType[*ResponseError](err); ok && version != "" && r.status == http.StatusNotImplemented {
		return w.Delete(ctx, key, "")
	}
	if errors.Is(err, objstore.ErrNotExist) {
		return nil
	}
	return err
}

// MakeDir implements [objstore.Writer] with an empty marker object.
func (w *Writer) MakeDir(ctx context.Context, dir string) error {
	_, err := w.call(ctx, query{method: http.MethodPut, key: dir})
	return err
}

// RemoveDir implements [objstore.Writer].
func (w *Writer) RemoveDir(ctx context.Context, dir string) error { return w.Delete(ctx, dir, "") }
