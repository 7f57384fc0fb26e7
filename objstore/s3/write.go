package s3

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/flat"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

const (
	// writeIDHeader holds a unique ID that starts with the time of the write. It identifies a write
	// whose response was lost, and orders objects with the same Last-Modified.
	writeIDHeader = "X-Amz-Meta-Shardwell-Write"
	// madeHeader holds the time of a directory, or the one given to [Writer.At], in RFC 3339 format.
	// Last-Modified has only seconds, and with peer durability it is the time of the upload.
	madeHeader = "X-Amz-Meta-Shardwell-Made"
	// positionHeader holds the position given to [Writer.At] in 16 hexadecimal digits.
	positionHeader = "X-Amz-Meta-Shardwell-Position"
)

// A Writer implements [objstore.Writer] with conditional requests. It streams content, so its
// memory use does not depend on the object size.
type Writer struct {
	// These fields may be set before the first call. The default Gate only retries.
	Budget   *budget.Budget
	Gate     objstore.Gate
	MaxParts int // of one upload in flight, if the cores allow; see [flat.ParallelParts]

	store    *Store
	timeout  time.Duration
	stats    *objstore.WriteStats
	position string // value of positionHeader, or ""
	made     string // value of madeHeader if there is a position

	capabilities objstore.Capabilities // given to Using
	encryption   encryption
}

// Writer returns a writer that retries each request for timeout, which must be positive.
func (s *Store) Writer(timeout time.Duration, stats *objstore.WriteStats) *Writer {
	return &Writer{Gate: retryGate{timeout}, store: s, timeout: timeout, stats: stats}
}

// A retryGate is a gate without limits.
type retryGate struct{ timeout time.Duration }

func (g retryGate) Do(ctx context.Context, _ string, attempt func() error) error {
	return objstore.Repeat(ctx, g.timeout, attempt)
}

func (retryGate) WaitN(context.Context, int) error { return nil }

// do calls attempt through the gate. The first attempt has the store's stall timeout, which soon replaces
// a dead connection. The server may only be slow, for example to consume what the socket buffers have
// absorbed, so an attempt after one stall has half of the writer's timeout, and after two all of it.
func (w *Writer) do(ctx context.Context, key string, attempt func(context.Context) error) error {
	stall := w.store.cfg.StallTimeout
	stalls := 0
	return w.Gate.Do(ctx, key, func() error {
		start := time.Now()
		err := attempt(objstore.WithStallTimeout(ctx, stall))
		if time.Since(start) >= stall {
			stall = max(stall, backoff.Exponential(w.timeout/2, w.timeout, stalls))
			stalls++
		}
		return err
	})
}

// call makes c through the gate.
func (w *Writer) call(ctx context.Context, c call) (*exchange, error) {
	if c.key != "" || c.method != http.MethodGet {
		if err := checkKey(c.key); err != nil {
			return nil, err
		}
	}
	c.timeout = w.timeout
	if c.condition.checkFirst { // the server would apply it at any later time
		ctx = httpio.WithAbortiveClose(ctx)
	}
	var x *exchange
	err := w.do(ctx, c.key, func(ctx context.Context) error {
		if x != nil {
			w.stats.Retries.Add(1)
		}
		if err := w.store.checkCondition(ctx, c.key, c.condition); err != nil {
			return httpio.Transient(ctx, err)
		}
		x = w.store.call(ctx, c)
		// Ceph has no better status for an upload that has ended; see https://tracker.ceph.com/issues/75534.
		if x.status == http.StatusInternalServerError && c.completes != "" && w.hasEnded(ctx, c.key, c.completes) {
			return invalid("the upload has been aborted or completed")
		}
		if x.failed() {
			return httpio.Transient(ctx, failure(objstore.OpHead, x)) // as for HEAD, statuses have their usual meaning
		}
		return nil
	})
	if errors.Is(err, objstore.ErrPermission) {
		err = fmt.Errorf("%w: %s", err, w.remedy(c))
	}
	if err != nil {
		return nil, fmt.Errorf("%s s3://%s/%s: %w", c.method, w.store.cfg.Bucket, c.key, err)
	}
	return x, nil
}

// stat sends a HEAD with retries. An empty versionID means the current version.
func (w *Writer) stat(ctx context.Context, key, versionID string) (*exchange, error) {
	var object minio.ObjectInfo
	route := w.store.route.Load()
	x, err := w.call(ctx, w.store.statCall(key, versionID, &object))
	// The response to a HEAD has no body, which is where a server asks for another addressing style or
	// reports expired credentials.
	if errors.Is(err, objstore.ErrPermission) {
		_, _ = w.store.head(ctx, key) // adapts the route to the response to a GET
		if w.store.route.Load() != route {
			x, err = w.call(ctx, w.store.statCall(key, versionID, &object))
		}
	}
	if errors.Is(err, objstore.ErrInvalid) {
		return nil, objstore.NoVerdict(err)
	}
	if err != nil {
		return nil, err
	}
	x.object = object
	return x, nil
}

// putObject creates an object with one request and returns its ETag.
func (w *Writer) putObject(
	ctx context.Context, key string, content *io.SectionReader, metadata map[string]string, cond condition,
) (string, error) {
	sum, err := hashContent(key, content)
	if err != nil {
		return "", err
	}
	opts := w.createOptions(metadata)
	opts.DisableContentSha256 = true // sign sum instead of using the aws-chunked encoding
	var result minio.UploadInfo
	invoke := func(ctx context.Context, core *minio.Core, key string) (err error) {
		body := objstore.Paced(ctx, fromStart(content), w.Gate)
		result, err = core.PutObject(ctx, w.store.cfg.Bucket, key, body, content.Size(), "", sum, opts)
		return err
	}
	if _, err := w.call(ctx, call{method: http.MethodPut, key: key, invoke: invoke, condition: cond}); err != nil {
		return "", err
	}
	w.stats.Bytes.Add(content.Size())
	return result.ETag, nil
}

// hashContent returns the SHA-256 of content in hexadecimal.
func hashContent(key string, content *io.SectionReader) (string, error) {
	hash := sha256.New()
	if _, err := io.CopyN(hash, fromStart(content), content.Size()); err != nil {
		return "", fmt.Errorf("read content of %q: %w", key, err)
	}
	return hex.EncodeToString(hash.Sum(nil)), nil
}

// fromStart returns a new reader of content. The transport may still be using that of an earlier attempt.
func fromStart(content *io.SectionReader) io.Reader {
	return io.NewSectionReader(content, 0, content.Size())
}

func quotedETag(version string) string { return `"` + chunk.ParseVersion(version).ETag + `"` }

// Put implements [objstore.Writer].
func (w *Writer) Put(
	ctx context.Context, key string, content *io.SectionReader, previous string,
) (objstore.Info, error) {
	source := localSource{open: func() io.ReaderAt { return content }}
	u := upload{key: key, size: content.Size(), previous: previous, metadata: map[string]string{}, source: source}
	return w.write(ctx, u)
}

// write performs an upload and returns the version that it created.
func (w *Writer) write(ctx context.Context, u upload) (objstore.Info, error) {
	w.mark(u.metadata)
	etag, err := w.send(ctx, u)
	return w.confirm(ctx, u, etag, err)
}

// mark adds the headers that identify a new write to metadata, and returns metadata.
func (w *Writer) mark(metadata map[string]string) map[string]string {
	metadata[writeIDHeader] = flat.NewWriteID()
	delete(metadata, positionHeader)
	if w.position != "" {
		metadata[positionHeader] = w.position
		metadata[madeHeader] = w.made
	}
	return metadata
}

// confirm returns the version that u created, given the outcome of its last request.
func (w *Writer) confirm(ctx context.Context, u upload, etag string, err error) (objstore.Info, error) {
	id := u.metadata[writeIDHeader]
	if err != nil && !objstore.IsPermanent(err) {
		return objstore.Info{}, err
	}
	// The version tag may include Last-Modified, which only a HEAD returns. The HEAD also detects
	// a retry that was rejected because an earlier attempt had succeeded.
	etag = cleanETag(etag)
	head, headErr := w.stat(ctx, u.key, "")
	lacksETag := err != nil || etag == "" // Ceph omits it from some responses
	switch {
	case headErr == nil && head.header.Get(writeIDHeader) == id && (lacksETag || cleanETag(head.object.ETag) == etag):
		w.checkEncrypted(head.header)
		return w.store.parseInfo(u.key, head)
	case isRejection(err) && headErr != nil && !errors.Is(headErr, objstore.ErrNotExist):
		return objstore.Info{}, headErr // the outcome is unknown
	case errors.Is(err, objstore.ErrNotExist): // If-Match on a deleted object
		return objstore.Info{}, fmt.Errorf("write %q: %w", u.key, objstore.ErrChanged)
	case lacksETag:
		return objstore.Info{}, cmp.Or(err, headErr, errNoValidator)
	}
	return objstore.Info{Key: u.key, Size: u.size, ETag: etag, ModTime: time.Now()}, nil
}

// isRejection reports whether the retry of a write that has succeeded could fail with err.
func isRejection(err error) bool {
	return errors.Is(err, objstore.ErrChanged) || errors.Is(err, objstore.ErrInvalid)
}

// Delete implements [objstore.Writer].
func (w *Writer) Delete(ctx context.Context, key, version string) (err error) {
	invoke := func(ctx context.Context, core *minio.Core, key string) error {
		return core.RemoveObject(ctx, w.store.cfg.Bucket, key, minio.RemoveObjectOptions{})
	}
	remove := call{method: http.MethodDelete, key: key, invoke: invoke, permission: "s3:DeleteObject"}
	if version != "" {
		remove.condition, err = w.condition("", objstore.DeleteVersion, version)
		if err != nil {
			return err
		}
		if w.capabilities[objstore.DeleteVersion] == "" { // not probed, and many servers ignore the header
			remove.condition.checkFirst = true
		}
	}
	_, err = w.call(ctx, remove)
	if errors.Is(err, objstore.ErrChanged) && !remove.condition.checkFirst { // some report a missing key so
		_, headErr := w.stat(ctx, key, "")
		err = cmp.Or(headErr, err)
	}
	if errors.Is(err, objstore.ErrNotExist) {
		return nil
	}
	return err
}

// MakeDir implements [objstore.Writer] with an empty marker object.
func (w *Writer) MakeDir(ctx context.Context, dir string) error {
	return w.MakeDirAt(ctx, dir, time.Now())
}

// MakeDirAt implements [objstore.DirDater].
func (w *Writer) MakeDirAt(ctx context.Context, dir string, made time.Time) error {
	metadata := map[string]string{madeHeader: made.UTC().Format(time.RFC3339Nano)}
	_, err := w.putObject(ctx, dir, io.NewSectionReader(strings.NewReader(""), 0, 0), metadata, condition{})
	return err
}

// RemoveDir implements [objstore.Writer].
func (w *Writer) RemoveDir(ctx context.Context, dir string) error { return w.Delete(ctx, dir, "") }
