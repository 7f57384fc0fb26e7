package writeback

import (
	"context"

	"github.com/shardwell/shardwell/internal/write/blobstore"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
)

// PutLink stores a symbolic link; see [objstore.Namespace.PutLink]. The journal holds the target, so a link needs no
// second copy. PutLink returns any error from the journal.
func (c *Client) PutLink(ctx context.Context, key, target, previous string) (info objstore.Info, err error) {
	c.streaks.reset()
	q := c.about(objstore.Info{Key: key, ETag: previous})
	err = c.change(ctx, q, func(v *journal.View) ([]journal.Op, error) {
		op, err := c.replace(ctx, v, journal.Put, key, previous)
		op.Size = objstore.LinkBytes
		op.LinkTarget = target
		op.Sum, _ = blobstore.Sum(objstore.LinkContent(target), op.Size) // reads only memory
		info = c.track(&op)
		return []journal.Op{op}, err
	})
	return info, err
}
