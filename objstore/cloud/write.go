package cloud

import (
	"context"
	"net/http"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
	"github.com/shardwell/shardwell/objstore/writer"
)

// Writer returns a writer for the bucket of s.
func (s *Store) Writer(cfg writer.Config) *writer.Writer {
	bucket := writer.Bucket{Reader: gatedReader{s, cfg}, Changer: s.bucket.Changer(cfg), URI: s.uri, Describe: complete}
	return writer.New(cfg, bucket)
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
