package s3

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/flat"
)

const copySourceHeader = "X-Amz-Copy-Source"

// A copySource is an object with the headers that a copy preserves.
type copySource struct {
	objstore.Info
	bucket    string
	versionID string // escaped for a query, which minio-go does not do; "" means the current version
	metadata  map[string]string
}

// statSource returns the given version of an object, or the current one if versionID is empty.
func (w *Writer) statSource(ctx context.Context, key, versionID string) (copySource, error) {
	head, err := w.stat(ctx, key, versionID)
	if err != nil {
		return copySource{}, err
	}
	src := copySource{bucket: w.store.cfg.Bucket, versionID: url.QueryEscape(versionID), metadata: map[string]string{}}
	for name := range head.header {
		if name == "Content-Type" || name == "Content-Encoding" || strings.HasPrefix(name, "X-Amz-Meta-") {
			src.metadata[name] = head.header.Get(name)
		}
	}
	src.Info, err = w.store.parseInfo(key, head)
	return src, err
}

func (src copySource) sendWhole(ctx context.Context, w *Writer, u upload) (string, error) {
	cond, err := w.condition(objstore.CopyCreate, objstore.CopyReplace, u.previous)
	if err != nil {
		return "", err
	}
	header := map[string]string{
		copySourceHeader + "-If-Match": quotedETag(src.ETag),
		"X-Amz-Metadata-Directive":     "REPLACE",
	}
	opts := w.createOptions(u.metadata)
	for name, values := range opts.Header() { // CopyObject ignores these options
		header[name] = values[0]
	}
	from := minio.CopySrcOptions{VersionID: src.versionID}
	bucket := w.store.cfg.Bucket
	var result minio.ObjectInfo
	invoke := func(ctx context.Context, core *minio.Core, key string) (err error) {
		result, err = core.CopyObject(ctx, src.bucket, src.Key, bucket, key, header, from, minio.PutObjectOptions{})
		return err
	}
	_, err = w.call(ctx, call{method: http.MethodPut, key: u.key, invoke: invoke, condition: cond})
	return result.ETag, err
}

// pinsCopiedParts reports whether the server is trusted to check the source of each copied part. Those
// with other conditions on copies than Amazon S3 may ignore that header or refuse it.
func (w *Writer) pinsCopiedParts() bool { return w.form(objstore.CopyReplace) == ifMatch }

// checkUnchanged returns an error if src has been replaced, so that copied parts may be of two versions.
func (src copySource) checkUnchanged(ctx context.Context, w *Writer) error {
	versionID, err := url.QueryUnescape(src.versionID)
	if err != nil {
		return err
	}
	current, err := w.statVersion(ctx, src.bucket, src.Info, versionID)
	if err == nil && current.ETag != src.ETag { // the first content may have been written again
		return fmt.Errorf("copy %q: %w", src.Key, objstore.ErrChanged)
	}
	return err
}

func (src copySource) sendPart(ctx context.Context, w *Writer, p part) (string, error) {
	header := make(map[string]string)
	if w.pinsCopiedParts() {
		header[copySourceHeader+"-If-Match"] = quotedETag(src.ETag)
	}
	if src.versionID != "" { // CopyObjectPart has no option for it
		header[copySourceHeader] = s3utils.EncodePath(src.bucket+"/"+src.Key) + "?versionId=" + src.versionID
	}
	bucket := w.store.cfg.Bucket
	var result minio.CompletePart
	invoke := func(ctx context.Context, core *minio.Core, key string) (err error) {
		result, err = core.CopyObjectPart(ctx, src.bucket, src.Key, bucket, key,
			p.uploadID, p.Number, p.Offset, p.Size, header)
		return err
	}
	_, err := w.call(ctx, call{method: http.MethodPut, key: p.key, invoke: invoke})
	return result.ETag, err
}

func (w *Writer) copy(ctx context.Context, src copySource, to, previous string) (objstore.Info, error) {
	return w.write(ctx, upload{key: to, size: src.Size, previous: previous, metadata: src.metadata, source: src})
}

// statVersion is like statSource for an object in any bucket of the endpoint. The error is
// [objstore.ErrChanged] if it has another ETag than want.
func (w *Writer) statVersion(
	ctx context.Context, bucket string, want objstore.Info, versionID string,
) (src copySource, err error) {
	reader := *w
	if bucket != w.store.cfg.Bucket {
		reader.store, err = w.store.Bucket(bucket)
		if err != nil {
			return copySource{}, err
		}
	}
	src, err = reader.statSource(ctx, want.Key, versionID)
	if err == nil && quotedETag(src.ETag) != quotedETag(want.ETag) {
		return copySource{}, fmt.Errorf("copy %q: %w", want.Key, objstore.ErrChanged)
	}
	return src, err
}

// CopyFrom makes a server-side copy of an object version in a bucket of the same endpoint. The error
// is [objstore.ErrChanged] if the source has other content or the key to already exists.
func (w *Writer) CopyFrom(ctx context.Context, bucket string, from objstore.Info, to string) error {
	src, err := w.statVersion(ctx, bucket, from, chunk.ParseVersion(from.ETag).ID)
	if err != nil {
		return err
	}
	_, err = w.copy(ctx, src, to, "")
	return err
}

// Copy implements [objstore.Publisher] with a server-side copy.
func (w *Writer) Copy(ctx context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	src, err := w.statVersion(ctx, w.store.cfg.Bucket, from, "")
	if err != nil {
		return objstore.Info{}, err
	}
	return w.copy(ctx, src, to, previous)
}

// Move implements [objstore.Writer] with a copy and a delete.
func (w *Writer) Move(ctx context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	info, err := w.Copy(ctx, from, to, previous)
	if err != nil {
		return info, err
	}
	return info, w.Delete(ctx, from.Key, from.ETag)
}

// MoveDir implements [objstore.Writer].
func (w *Writer) MoveDir(ctx context.Context, from, to string) ([]objstore.Moved, error) {
	return w.tree().MoveDir(ctx, from, to)
}

func (w *Writer) tree() flat.Tree {
	list := func(ctx context.Context, req objstore.ListRequest) (page objstore.Page, err error) {
		err = w.do(ctx, req.Prefix, func(ctx context.Context) (err error) {
			page, err = w.store.List(ctx, req)
			return err
		})
		return page, err
	}
	stat := func(ctx context.Context, key string) (flat.Object, error) {
		src, err := w.statSource(ctx, key, "")
		return flat.Object{
			Info: src.Info, Metadata: src.metadata,
			WriteID: src.metadata[writeIDHeader], Position: src.metadata[positionHeader],
		}, err
	}
	return flat.Tree{Names: w, List: list, Stat: stat, Copy: w.copyOnce}
}

// copyOnce copies an object to a new key, or accepts the copy that an earlier call has made.
func (w *Writer) copyOnce(ctx context.Context, from flat.Object, to, writeID string) (objstore.Info, error) {
	src := copySource{Info: from.Info, bucket: w.store.cfg.Bucket, metadata: from.Metadata}
	u := upload{key: to, size: src.Size, metadata: w.mark(src.metadata), source: src}
	u.metadata[writeIDHeader] = writeID
	if src.Size > objstore.MinPartBytes { // the condition would be checked only after the last part
		head, err := w.stat(ctx, to, "")
		if err == nil && head.header.Get(writeIDHeader) == u.metadata[writeIDHeader] {
			return w.store.parseInfo(to, head)
		}
	}
	etag, err := w.send(ctx, u)
	return w.confirm(ctx, u, etag, err)
}
