package cloud

import (
	"context"
	"net/http"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
	"github.com/shardwell/shardwell/objstore/writer"
)

// A Writer is a [writer.Writer] that is also an [objstore.KeyKeeper].
type Writer struct {
	*writer.Writer
	reader gatedReader
}

// Writer returns a writer for the bucket of s.
func (s *Store) Writer(cfg writer.Config) *Writer { return s.writerWithKey(cfg, "") }

func (s *Store) writerWithKey(cfg writer.Config, keyID string) *Writer {
	reader := gatedReader{s, cfg}
	bucket := writer.Bucket{Reader: reader, Changer: s.bucket.Changer(cfg, keyID), URI: s.uri, Describe: complete}
	return &Writer{writer.New(cfg, bucket), reader}
}

// EncryptedLike implements [objstore.KeyKeeper].
func (w *Writer) EncryptedLike(ctx context.Context, version objstore.Info) (objstore.Publisher, error) {
	src, err := w.reader.Stat(ctx, version.Key)
	if err == nil && src.ETag != chunk.ParseVersion(version.ETag).ETag {
		err = objstore.ErrChanged
	}
	if err != nil {
		return nil, w.reader.store.fail(objstore.OpHead, version.Key, err)
	}
	return w.reader.store.writerWithKey(w.reader.cfg, src.KMS.KeyID), nil
}

// A gatedReader implements [writer.Reader].
type gatedReader struct {
	store *Store
	cfg   writer.Config
}

func (r gatedReader) CheckKey(key string) error { return r.store.checkName(key, objstore.ErrInvalid) }

func (r gatedReader) Stat(ctx context.Context, key string) (writer.Object, error) {
	return Send(ctx, r.cfg, key, func() (writer.Object, error) { return r.store.stat(ctx, key) })
}

func (r gatedReader) List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	return Send(ctx, r.cfg, req.Prefix, func() (objstore.Page, error) { return r.store.List(ctx, req) })
}

func (r gatedReader) Load(ctx context.Context, key, known string, limit int64) (data []byte, version string, _ error) {
	err := r.cfg.Do(ctx, key, func() error {
		res, err := r.store.bucket.Download(ctx, Read{Key: key, Known: known})
		if err != nil {
			return err
		}
		defer res.Body.Close()
		data, version = nil, res.Version
		switch {
		case known != "" && (res.StatusCode == http.StatusNotModified || version == known):
			version = known
			return nil
		case res.StatusCode != http.StatusOK || version == "":
			return ErrNotFromStore
		}
		data, err = objstore.ReadAll(ctx, r.cfg.Budget, objstore.Paced(ctx, res.Body, r.cfg), res.ContentLength, limit)
		return httpio.Transient(ctx, err)
	})
	return data, version, err
}
