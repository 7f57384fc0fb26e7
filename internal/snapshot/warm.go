package snapshot

import (
	"context"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

// OpenForWarm opens the snapshot at location with the node's options and identity. The caller must
// close the result.
func (s *Service) OpenForWarm(ctx context.Context, authorizer *auth.Authorizer, node config.Config, location string) (*warm.Snapshot, error) {
	ref, err := config.ParseSnapshot(location)
	if err != nil {
		return nil, err
	}
	node.Snapshot = location
	view, snap := s.View(node, nil, ""), &warm.Snapshot{Close: func() {}} // a local file needs no principal
	if ref.URI.Dir == "" {
		bucket, _, err := auth.Locate(node, ref.URI)
		if err != nil {
			return nil, err
		}
		if view.principal, err = authorizer.Authenticate(ctx, node, auth.Credentials{}, bucket); err != nil {
			return nil, err
		}
		snap.Close = view.principal.Close
	}
	if snap.Reader, err = view.reader(ctx); err != nil {
		snap.Close()
		return nil, err
	}
	resolved := view.resolved.Load()
	if snap.Ref = resolved.ref.String(); ref.URI.Dir == "" {
		snap.Object = resolved.object
	}
	return snap, nil
}
