package writable

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// maxFollowedBytes is the largest file without writers that followUpload downloads. That takes 0.2 s from S3.
const maxFollowedBytes = 16 << 20

// followUpload updates a node's version tag if e is the same version after its upload. An upload changes the tag, and a
// [WriteBehind] can forget the new one, for example in a restart. The file would then look replaced and get a second
// node, which would cut off the programs that have it open. The check may have to download the object.
func (c *core) followUpload(ctx context.Context, known state, e entry) error {
	if e.Kind != tree.File || e.Size != known.StoredSize || known.matches(e.Entry, &c.cfg) {
		return nil
	}
	if !c.isWorthFollowing(known) {
		return nil
	}
	objects, err := c.cfg.writeBehind().Locate(ctx, known.info())
	if isTemporary(ctx, err) {
		return err
	}
	n := c.nodes.get(known.ID)
	isEntry := func(o objstore.Info) bool { return o.Key == known.key && c.cfg.sameTag(o.ETag, e.ETag) }
	if err == nil && n != nil && slices.ContainsFunc(objects, isEntry) {
		c.nodes.update(n, func(s *state) {
			if s.version == known.version {
				s.version = versionOf(e.ETag)
			}
		})
	}
	return nil
}

// followUploads looks up the given nodes and calls followUpload. It precedes a move, which changes their tags again.
func (c *core) followUploads(ctx context.Context, nodes []*node) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelNodes)
	for _, n := range nodes {
		known := c.nodes.state(n)
		if !c.isWorthFollowing(known) {
			continue
		}
		group.Go(func() error {
			e, err := c.origin.statFile(ctx, known.key)
			if err != nil {
				return err
			}
			return c.followUpload(ctx, known, e)
		})
	}
	return group.Wait()
}

// isWorthFollowing reports whether s is a stored file that has writers, or is small and may be open.
func (c *core) isWorthFollowing(s state) bool {
	if c.cfg.writeBehind() == Immediate || s.isDir() || s.isLost() || !s.version.exists() {
		return false
	}
	n := c.nodes.get(s.ID)
	return s.changing() || (n != nil && s.StoredSize <= maxFollowedBytes && n.mayBeOpen())
}
