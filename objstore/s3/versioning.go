package s3

import (
	"context"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/objstore"
)

// NeverVersioned reports whether GetBucketVersioning confirms that versioning has never been
// enabled. It returns false if the request fails.
func (s *Store) NeverVersioned(ctx context.Context) bool {
	var config minio.BucketVersioningConfiguration
	invoke := func(ctx context.Context, core *minio.Core, _ string) (err error) {
		config, err = core.GetBucketVersioning(ctx, s.cfg.Bucket)
		return err
	}
	x := s.call(ctx, call{invoke: invoke, timeout: s.cfg.StallTimeout})
	return !x.failed() && config.Status == ""
}

var _ objstore.DeletedPrefixLister = (*Writer)(nil)

// ListsDeletedPrefixes implements [objstore.DeletedPrefixLister]. MinIO lists a prefix for as long as it has a version
// or a delete marker, although a listing without a delimiter finds nothing there.
func (w *Writer) ListsDeletedPrefixes(ctx context.Context) bool {
	s := w.requests.store
	return s.isMinIO.Load() && !s.NeverVersioned(ctx)
}
