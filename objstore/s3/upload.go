package s3

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/flat"
)

// cleanupTimeout bounds the removal of the remains of a failed or canceled operation.
const cleanupTimeout = 5 * time.Second

// An upload describes an object to create from local data or from another object.
type upload struct {
	key, previous string
	size          int64
	metadata      map[string]string // headers
	source        source
	progress      func(n int64) // called for each part; may be nil
}

// A part is a range of a multipart upload.
type part struct {
	objstore.Part
	key, uploadID string
}

// A source supplies the content of an upload. Each method makes one request, with retries, and returns
// the ETag of what it created.
type source interface {
	sendWhole(ctx context.Context, w *Writer, u upload) (etag string, err error)
	sendPart(ctx context.Context, w *Writer, p part) (etag string, err error)
}

// A localSource is content that this node sends.
type localSource struct {
	open func() io.ReaderAt // called once for each part
}

func (src localSource) sendWhole(ctx context.Context, w *Writer, u upload) (string, error) {
	cond, err := w.condition(objstore.PutCreate, objstore.PutReplace, u.previous)
	if err != nil {
		return "", err
	}
	return w.putObject(ctx, u.key, io.NewSectionReader(src.open(), 0, u.size), u.metadata, cond)
}

func (src localSource) sendPart(ctx context.Context, w *Writer, p part) (string, error) {
	content := src.open()
	opts, err := w.protectPart(p, content)
	if err != nil {
		return "", err
	}
	var etag string
	body := func() io.Reader { return objstore.Paced(ctx, io.NewSectionReader(content, p.Offset, p.Size), w.Gate) }
	if _, err := w.call(ctx, w.store.partCall(p, body, opts, &etag)); err != nil {
		return "", err
	}
	w.stats.Bytes.Add(p.Size)
	return etag, nil
}

// partCall returns an UploadPart request that saves its result in etag.
func (s *Store) partCall(p part, body func() io.Reader, opts minio.PutObjectPartOptions, etag *string) call {
	opts.DisableContentSha256 = true // as in putObject
	invoke := func(ctx context.Context, core *minio.Core, key string) error {
		result, err := core.PutObjectPart(ctx, s.cfg.Bucket, key, p.uploadID, p.Number, body(), p.Size, opts)
		*etag = result.ETag
		return err
	}
	return call{method: http.MethodPut, key: p.key, invoke: invoke}
}

// ParallelParts implements [objstore.PartWriter].
func (w *Writer) ParallelParts() int { return flat.ParallelParts(w.MaxParts) }

// send creates the object with one request or a multipart upload, and returns its ETag.
func (w *Writer) send(ctx context.Context, u upload) (string, error) {
	if u.size <= objstore.MinPartBytes {
		return u.source.sendWhole(flat.AsTransfer(ctx), w, u)
	}
	m, err := w.sendParts(ctx, u)
	if err != nil {
		return "", err
	}
	etag, err := w.complete(ctx, u, m)
	if err != nil {
		w.cleanUp(ctx, u.key, m.UploadID)
	}
	return etag, err
}

// cleanUp aborts a failed upload, even if ctx is done.
func (w *Writer) cleanUp(ctx context.Context, key, id string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = w.abort(ctx, key, id) // AbortUploads tries again
}

// A multipart is an upload that has all its parts.
type multipart struct {
	UploadID, WriteID string
	Size              int64
	Parts             []completedPart
}

// A completedPart omits the checksums of [minio.CompletePart], which would inflate upload tokens.
type completedPart struct {
	PartNumber int
	ETag       string
}

// begin starts a multipart upload and returns its ID.
func (w *Writer) begin(ctx context.Context, key string, metadata map[string]string) (id string, err error) {
	opts := w.createOptions(metadata)
	invoke := func(ctx context.Context, core *minio.Core, key string) (err error) {
		id, err = core.NewMultipartUpload(ctx, w.store.cfg.Bucket, key, opts)
		return err
	}
	_, err = w.call(ctx, call{method: http.MethodPost, key: key, invoke: invoke})
	if err != nil || id == "" {
		return "", cmp.Or(err, errNotS3)
	}
	return id, nil
}

// sendParts starts a multipart upload and sends all parts.
func (w *Writer) sendParts(ctx context.Context, u upload) (multipart, error) {
	id, err := w.begin(ctx, u.key, u.metadata)
	if err != nil {
		return multipart{}, err
	}
	if _, isLocal := u.source.(localSource); isLocal {
		w.probeChecksums(ctx, u.key, id)
	}
	partBytes := objstore.PartBytes(u.size)
	parts := make([]completedPart, (u.size+partBytes-1)/partBytes)
	group, groupCtx := errgroup.WithContext(flat.AsTransfer(ctx))
	group.SetLimit(w.ParallelParts())
	for i := range parts {
		group.Go(func() error {
			if err := groupCtx.Err(); err != nil {
				return err
			}
			off := int64(i) * partBytes
			p := objstore.Part{Number: i + 1, Offset: off, Size: min(partBytes, u.size-off)}
			etag, err := u.source.sendPart(groupCtx, w, part{p, u.key, id})
			parts[i] = completedPart{p.Number, etag}
			if err == nil && u.progress != nil {
				u.progress(p.Size)
			}
			return err
		})
	}
	err = group.Wait()
	if src, isCopy := u.source.(copySource); isCopy && err == nil && !w.pinsCopiedParts() {
		err = src.checkUnchanged(ctx, w)
	}
	if err != nil {
		w.cleanUp(ctx, u.key, id)
		return multipart{}, err
	}
	return multipart{id, u.metadata[writeIDHeader], u.size, parts}, nil
}

// complete creates the object from the parts of m and returns its ETag.
func (w *Writer) complete(ctx context.Context, u upload, m multipart) (string, error) {
	parts := make([]minio.CompletePart, len(m.Parts))
	for i, p := range m.Parts {
		parts[i] = minio.CompletePart{PartNumber: p.PartNumber, ETag: p.ETag}
	}
	cond, err := w.condition(objstore.CompleteCreate, objstore.CompleteReplace, u.previous)
	if err != nil {
		return "", err
	}
	var opts minio.PutObjectOptions
	var result minio.UploadInfo
	invoke := func(ctx context.Context, core *minio.Core, key string) (err error) {
		result, err = core.CompleteMultipartUpload(ctx, w.store.cfg.Bucket, key, m.UploadID, parts, opts)
		return err
	}
	completion := call{method: http.MethodPost, key: u.key, invoke: invoke, condition: cond, completes: m.UploadID}
	_, err = w.call(ctx, completion)
	return result.ETag, err
}

// hasEnded reports whether the server says that an upload does not exist. It sends one request, within
// the caller's turn at the gate.
func (w *Writer) hasEnded(ctx context.Context, key, id string) bool {
	invoke := func(ctx context.Context, core *minio.Core, key string) error {
		_, err := core.ListObjectParts(ctx, w.store.cfg.Bucket, key, id, 0, 1)
		return err
	}
	x := w.store.call(ctx, call{method: http.MethodGet, key: key, invoke: invoke, timeout: w.timeout})
	if x.err != nil || x.status != http.StatusNotFound {
		return false
	}
	code := parseError(x).code
	return code == "NoSuchUpload" || code == "NoSuchKey"
}

// abort ends an upload. It succeeds if there is none.
func (w *Writer) abort(ctx context.Context, key, id string) error {
	invoke := func(ctx context.Context, core *minio.Core, key string) error {
		return core.AbortMultipartUpload(ctx, w.store.cfg.Bucket, key, id)
	}
	abort := call{method: http.MethodDelete, key: key, invoke: invoke, permission: "s3:AbortMultipartUpload"}
	_, err := w.call(ctx, abort)
	response, _ := errors.AsType[*ResponseError](err)
	if errors.Is(err, objstore.ErrNotExist) || response != nil && response.code == "NoSuchUpload" {
		return nil
	}
	return err
}

// AbortUploads implements [objstore.Writer]. Each call examines the first 1000 uploads.
func (w *Writer) AbortUploads(ctx context.Context, dir string, before time.Time) error {
	var result minio.ListMultipartUploadsResult
	invoke := func(ctx context.Context, core *minio.Core, _ string) (err error) {
		result, err = core.ListMultipartUploads(ctx, w.store.cfg.Bucket, dir, "", "", "", maxPageEntries)
		return err
	}
	_, err := w.call(ctx, call{method: http.MethodGet, invoke: invoke, permission: "s3:ListBucketMultipartUploads"})
	if err != nil {
		return err
	}
	for _, u := range result.Uploads {
		isOld := !u.Initiated.IsZero() && u.Initiated.Before(before)
		if !isOld || u.UploadID == "" { // without an upload ID, the request would delete the object
			continue
		}
		for _, key := range possibleKeys(u.Key, result.EncodingType) {
			if strings.HasPrefix(key, dir) {
				err = errors.Join(err, w.abort(ctx, key, u.UploadID))
			}
		}
	}
	return err
}

// possibleKeys returns what a key in a listing of uploads may stand for. Ceph encodes them without
// saying so. An upload ID belongs to one key, so aborting it under another has no effect.
func possibleKeys(listed, encodingType string) []string {
	decoded, err := url.PathUnescape(listed)
	if encodingType != "" || err != nil || decoded == listed {
		return []string{listed}
	}
	return []string{listed, decoded}
}
