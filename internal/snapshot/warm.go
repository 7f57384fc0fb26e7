package snapshot

import (
	"context"
	"fmt"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

// OpenForWarm opens the snapshot at location for a warm-up, with the node's own options and identity. The caller must
// close the result. The location can come from a peer, so a local file is accepted only inside an origin directory. An
// invalid or forbidden location yields a [config.Error]. Other errors come from authentication or from reading the
// snapshot.
func (s *Service) OpenForWarm(
	ctx context.Context, authorizer *auth.Authorizer, node config.Config, location string,
) (*warm.Snapshot, error) {
	ref, err := config.ParseSnapshot(location)
	if err != nil {
		return nil, err
	}
	var root string
	if ref.URI.Dir != "" {
		root = originDirOf(node.OriginDirs, ref.URI.Dir)
	}
	if ref.URI.Dir != "" && root == "" {
		return nil, &config.Error{
			What: fmt.Sprintf("snapshot %s is not a file in an origin directory", ref.URI),
			Do:   "store the snapshot of a warm-up in a bucket, or under an --origin-dir of every node",
		}
	}
	node.Snapshot = location
	view := s.View(node, nil, "") // a local file needs no principal
	snap := &warm.Snapshot{Close: func() {}}
	view.fileRoot = root
	if ref.URI.Dir == "" {
		bucket, _, err := auth.Locate(node, ref.URI)
		if err != nil {
			return nil, err
		}
		view.principal, err = authorizer.Authenticate(ctx, node, auth.Credentials{}, bucket)
		if err != nil {
			return nil, err
		}
		snap.Close = view.principal.Close
	}
	snap.Reader, err = view.reader(ctx)
	if err != nil {
		snap.Close()
		return nil, err
	}
	resolved := view.resolved.Load()
	snap.Ref = resolved.ref.String()
	if ref.URI.Dir == "" {
		snap.Object = resolved.object
	}
	return snap, nil
}

// originDirOf returns the first root in which path can be opened without leaving that root, or "" if there is none.
func originDirOf(roots []string, path string) string {
	for _, root := range roots {
		f, err := localFile{path: path, root: root}.open()
		if err == nil {
			_ = f.Close() // nothing was written
			return root
		}
	}
	return ""
}
