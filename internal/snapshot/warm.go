package snapshot

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

// OpenForWarm opens the snapshot at location with the node's options and identity. The caller must
// close the result. Peers send locations in jobs and pins, so a file must be in an origin directory.
func (s *Service) OpenForWarm(ctx context.Context, authorizer *auth.Authorizer, node config.Config, location string) (*warm.Snapshot, error) {
	ref, err := config.ParseSnapshot(location)
	if err != nil {
		return nil, err
	}
	if ref.URI.Dir != "" && !inOriginDir(node.OriginDirs, ref.URI.Dir) {
		return nil, &config.Error{
			What: fmt.Sprintf("snapshot %s is not a file in an origin directory", ref.URI),
			Do:   "store the snapshot of a warm-up in a bucket, or under an --origin-dir of every node",
		}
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

// inOriginDir reports whether path exists in one of roots and no symbolic link leads out of that root.
func inOriginDir(roots []string, path string) bool {
	for _, dir := range roots {
		name, err := filepath.Rel(dir, path)
		if err != nil || !filepath.IsLocal(name) {
			continue
		}
		root, err := os.OpenRoot(dir)
		if err != nil {
			continue
		}
		_, err = root.Stat(name)
		_ = root.Close() // nothing was written
		if err == nil {
			return true
		}
	}
	return false
}
