package s3

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	copySourceHeader = "X-Amz-Copy-Source"
	// maxMovedObjects bounds the memory and duration of MoveDir.
	maxMovedObjects = 100_000
)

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
	header := map[string]string{
		copySourceHeader + "-If-Match": quotedETag(src.ETag),
		"X-Amz-Metadata-Directive":     "REPLACE",
	}
	for name, values := range u.options().Header() { // CopyObject ignores these options
		header[name] = values[0]
	}
	from := minio.CopySrcOptions{VersionID: src.versionID}
	bucket := w.store.cfg.Bucket
	var result minio.ObjectInfo
	invoke := func(ctx context.Context, core *minio.Core, key string) (err error) {
		result, err = core.CopyObject(ctx, src.bucket, src.Key, bucket, key, header, from, minio.PutObjectOptions{})
		return err
	}
	_, err := w.call(ctx, call{method: http.MethodPut, key: u.key, invoke: invoke})
	return result.ETag, err
}

func (src copySource) sendPart(ctx context.Context, w *Writer, p part) (string, error) {
	header := map[string]string{copySourceHeader + "-If-Match": quotedETag(src.ETag)}
	if src.versionID != "" { // CopyObjectPart has no option for it
		header[copySourceHeader] = s3utils.EncodePath(src.bucket+"/"+src.Key) + "?versionId=" + src.versionID
	}
	bucket := w.store.cfg.Bucket
	var result minio.CompletePart
	invoke := func(ctx context.Context, core *minio.Core, key string) (err error) {
		result, err = core.CopyObjectPart(ctx, src.bucket, src.Key, bucket, key,
			p.uploadID, p.number, p.off, p.size, header)
		return err
	}
	_, err := w.call(ctx, call{method: http.MethodPut, key: p.key, invoke: invoke})
	return result.ETag, err
}

func (w *Writer) copy(ctx context.Context, src copySource, to, previous string) (objstore.Info, error) {
	return w.write(ctx, upload{key: to, size: src.Size, previous: previous, metadata: src.metadata, source: src})
}

// CopyFrom makes a server-side copy of an object version in a bucket of the same endpoint. The error
// is [objstore.ErrChanged] if the source has other content or the key to already exists.
func (w *Writer) CopyFrom(ctx context.Context, bucket string, from objstore.Info, to string) (err error) {
	source := w.store
	if bucket != source.cfg.Bucket {
		if source, err = w.store.Bucket(bucket); err != nil {
			return err
		}
	}
	src, err := source.Writer(w.timeout, w.stats).statSource(ctx, from.Key, chunk.ParseVersion(from.ETag).ID)
	if err != nil {
		return err
	}
	if quotedETag(src.ETag) != quotedETag(from.ETag) {
		return fmt.Errorf("copy %q: %w", from.Key, objstore.ErrChanged)
	}
	_, err = w.copy(ctx, src, to, "")
	return err
}

// Copy implements [objstore.Publisher] with a server-side copy.
func (w *Writer) Copy(ctx context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	src, err := w.statSource(ctx, from.Key, "")
	if err != nil {
		return objstore.Info{}, err
	}
	if quotedETag(src.ETag) != quotedETag(from.ETag) {
		return objstore.Info{}, fmt.Errorf("copy %q: %w", from.Key, objstore.ErrChanged)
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

// MoveDir implements [objstore.Writer]. A failed call leaves its copies in place: deleting them
// could lose data if another node is making the same move.
func (w *Writer) MoveDir(ctx context.Context, from, to string) (moved []objstore.Moved, err error) {
	sources, dirs, err := w.listTree(ctx, from)
	if err != nil {
		return nil, err
	}
	for _, src := range sources {
		info, err := w.copy(ctx, src, to+strings.TrimPrefix(src.Key, from), "")
		if err != nil {
			return nil, err
		}
		moved = append(moved, objstore.Moved{From: src.Info, To: info})
	}
	for _, dir := range dirs {
		if err := w.MakeDir(ctx, to+strings.TrimPrefix(dir, from)); err != nil {
			return nil, err
		}
	}
	for _, src := range slices.Backward(sources) {
		if err := w.Delete(ctx, src.Key, src.ETag); err != nil {
			return nil, err
		}
	}
	for _, dir := range slices.Backward(dirs) {
		if err := w.RemoveDir(ctx, dir); err != nil {
			return nil, err
		}
	}
	return moved, nil
}

// listTree returns the objects under dir, oldest first, and the sorted directory markers.
func (w *Writer) listTree(ctx context.Context, dir string) (sources []copySource, dirs []string, err error) {
	store := objstore.NewRetry(w.store, objstore.RetryConfig{Timeout: w.timeout})
	dirs = []string{dir}
	for req, more := (objstore.ListRequest{Prefix: dir}), true; more; more = req.Token != "" {
		page, err := store.List(ctx, req)
		if err != nil {
			return nil, nil, err
		}
		for _, info := range page.Objects {
			switch {
			case info.Key == dir || !strings.HasPrefix(info.Key, dir):
			case slices.Contains(strings.Split(info.Key, "/"), ".."): // a proxy could resolve it
				return nil, nil, invalid("move %q: key %q is not a valid path", dir, info.Key)
			case strings.HasSuffix(info.Key, "/") && info.Size == 0:
				dirs = append(dirs, info.Key)
			default:
				sources = append(sources, copySource{Info: info})
			}
		}
		if req.Token = page.Next; len(sources)+len(dirs) > maxMovedObjects {
			return nil, nil, invalid("move %q: more than %d objects", dir, maxMovedObjects)
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelParts)
	for i := range sources {
		group.Go(func() (err error) {
			sources[i], err = w.statSource(ctx, sources[i].Key, "")
			return err
		})
	}
	err = group.Wait()
	slices.Sort(dirs)
	sortByAge(sources)
	return sources, dirs, err
}

// sortByAge sorts objects by time, and then exchanges those that have a position to follow it. The
// Last-Modified of a multipart upload is its start, which can precede the writes that it waited for.
func sortByAge(sources []copySource) {
	slices.SortFunc(sources, func(a, b copySource) int {
		return cmp.Or(a.ModTime.Compare(b.ModTime), cmp.Compare(a.metadata[writeIDHeader], b.metadata[writeIDHeader]))
	})
	position := func(src copySource) string { return src.metadata[positionHeader] }
	marked := slices.DeleteFunc(slices.Clone(sources), func(src copySource) bool { return position(src) == "" })
	slices.SortStableFunc(marked, func(a, b copySource) int { return cmp.Compare(position(a), position(b)) })
	for i := range sources {
		if position(sources[i]) != "" {
			sources[i], marked = marked[0], marked[1:]
		}
	}
}
