package warm

import (
	"context"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
)

// A Snapshot is an open dataset snapshot.
type Snapshot struct {
	Ref    string // location and complete ID
	Reader *manifest.Reader
	Object chunk.Object // the manifest itself; zero if it is a local file
	Close  func()
}

// checkBucket returns an error unless the snapshot describes b. It does not compare S3 endpoints,
// because one server often has several addresses.
func (s *Snapshot) checkBucket(b objstore.Bucket) error {
	if h := s.Reader.Header; h.Bucket != b.Name || b.Name == "" && h.Origin != objstore.Endpoint(b.Origin) {
		return &config.Error{What: fmt.Sprintf("snapshot %s does not cover %s", s.Ref, keyURI(b, "")), Where: "--snapshot"}
	}
	return nil
}

// manifestMetadata serves a manifest in place of the origin's metadata. It needs no authorization,
// because a warm-up returns no data.
type manifestMetadata struct{ reader *manifest.Reader }

func (m manifestMetadata) Head(ctx context.Context, _ objstore.Query, key string) (objstore.Info, time.Duration, error) {
	info, err := m.reader.Head(ctx, key)
	return info, 0, err
}

func (m manifestMetadata) List(ctx context.Context, _ objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	page, err := m.reader.List(ctx, req)
	return page, 0, err
}
