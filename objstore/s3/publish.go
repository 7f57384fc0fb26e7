package s3

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/flat"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// Load implements [objstore.Register].
func (w *Writer) Load(ctx context.Context, key, known string, limit int64) (data []byte, version string, err error) {
	if err := checkKey(key); err != nil {
		return nil, "", err
	}
	var opts minio.GetObjectOptions
	if known != "" {
		opts.Set("If-None-Match", quotedETag(known))
	}
	err = w.do(ctx, key, func(ctx context.Context) (err error) {
		x := w.store.getObject(ctx, key, opts)
		defer x.discard()
		switch {
		case x.status == http.StatusNotModified && known != "":
			data, version = nil, known
			return nil
		case x.failed():
			return httpio.Transient(ctx, failure(objstore.OpHead, x))
		}
		version = cleanETag(x.object.ETag)
		if version == "" {
			return errNoValidator
		}
		data, err = objstore.ReadAll(ctx, w.Budget, objstore.Paced(ctx, x.body, w.Gate), x.object.Size, limit)
		return httpio.Transient(ctx, err)
	})
	if err != nil {
		return nil, "", w.store.fail(objstore.OpGet, key, err)
	}
	return data, version, nil
}

// Swap implements [objstore.Register]. It does not queue behind uploads. The error wraps
// [errors.ErrUnsupported] if the server does not enforce the condition.
func (w *Writer) Swap(ctx context.Context, key string, data []byte, previous string) (string, error) {
	cond, err := w.condition(objstore.PutCreate, objstore.PutReplace, previous)
	if err != nil {
		return "", err
	}
	if cond.checkFirst {
		return "", invalid("swap %q: the origin does not enforce the condition: %w", key, errors.ErrUnsupported)
	}
	content := io.NewSectionReader(bytes.NewReader(data), 0, int64(len(data)))
	etag, err := w.putObject(ctx, key, content, nil, cond)
	if errors.Is(err, objstore.ErrNotExist) { // If-Match on a deleted object
		err = fmt.Errorf("write %q: %w", key, objstore.ErrChanged)
	}
	return cleanETag(etag), err
}

// Prepare implements [objstore.Uploader] with a multipart upload.
func (w *Writer) Prepare(ctx context.Context, u objstore.Upload) (string, error) {
	m, err := w.sendParts(ctx, upload{
		key: u.Key, size: u.Size, metadata: w.mark(map[string]string{}), progress: u.Progress,
		source: localSource{open: u.Open},
	})
	if err != nil {
		return "", err
	}
	return m.token()
}

var _ objstore.PartWriter = (*Writer)(nil)

// Begin implements [objstore.PartWriter].
func (w *Writer) Begin(ctx context.Context, key, _ string) (string, error) {
	metadata := w.mark(map[string]string{})
	id, err := w.begin(ctx, key, metadata)
	if err != nil {
		return "", err
	}
	w.probeChecksums(ctx, key, id)
	return multipart{UploadID: id, WriteID: metadata[writeIDHeader]}.token()
}

// PutPart implements [objstore.PartWriter].
func (w *Writer) PutPart(ctx context.Context, key, token string, p objstore.Part, content io.ReaderAt) (string, error) {
	m, err := parseToken(token)
	if err != nil {
		return "", err
	}
	source := localSource{open: func() io.ReaderAt { return content }}
	return source.sendPart(flat.AsTransfer(ctx), w, part{p, key, m.UploadID})
}

// Seal implements [objstore.PartWriter].
func (w *Writer) Seal(token string, tags []string, size int64) (string, error) {
	m, err := parseToken(token)
	if err != nil {
		return "", err
	}
	m.Size = size
	for i, tag := range tags {
		m.Parts = append(m.Parts, completedPart{i + 1, tag})
	}
	return m.token()
}

func (m multipart) token() (string, error) {
	token, err := json.Marshal(m)
	return string(token), err
}

func parseToken(token string) (m multipart, err error) {
	if json.Unmarshal([]byte(token), &m) != nil || m.UploadID == "" {
		return m, invalid("malformed upload token")
	}
	return m, nil
}

// Complete implements [objstore.Uploader].
func (w *Writer) Complete(ctx context.Context, key, token, previous string) (objstore.Info, error) {
	m, err := parseToken(token)
	if err != nil {
		return objstore.Info{}, err
	}
	u := upload{key: key, size: m.Size, previous: previous, metadata: map[string]string{writeIDHeader: m.WriteID}}
	etag, err := w.complete(ctx, u, m)
	return w.confirm(ctx, u, etag, err)
}

// Abort implements [objstore.Uploader].
func (w *Writer) Abort(ctx context.Context, key, token string) error {
	m, err := parseToken(token)
	if err != nil {
		return err
	}
	return w.abort(ctx, key, m.UploadID)
}

// ListTree implements [objstore.TreeLister].
func (w *Writer) ListTree(ctx context.Context, dir string) (objects []objstore.Info, dirs []string, err error) {
	return w.tree().ListTree(ctx, dir)
}

// At implements [objstore.TreeLister].
func (w *Writer) At(position uint64, made time.Time) objstore.Publisher {
	marking := *w
	marking.position = flat.FormatPosition(position)
	marking.made = made.UTC().Format(time.RFC3339Nano)
	return &marking
}
