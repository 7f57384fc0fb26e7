package s3

import (
	"context"

	"github.com/minio/minio-go/v7"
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
