package writeback

import (
	"context"
	"slices"
	"syscall"

	"github.com/shardwell/shardwell/internal/write/blobstore"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer"
	"github.com/shardwell/shardwell/peer/member"
)

// PutLink stores a symbolic link; see [objstore.Namespace.PutLink]. The journal holds the target, so a link needs no
// second copy. PutLink returns EOPNOTSUPP if any member is too old to read links in a journal. It also returns any
// error from the journal.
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

// checkMembers returns EOPNOTSUPP if op stores a link, and a member is too old to understand that.
func (c *Client) checkMembers(op *journal.Op) error {
	isOld := func(m member.Member) bool { return m.Protocol < peer.ProtocolLinks }
	if op.LinkTarget != "" && slices.ContainsFunc(c.worker.service.cfg.Members(), isOld) {
		c.warnings.Do(func() {
			c.worker.service.cfg.Logger.Warn("cannot store a link while the cluster has older nodes: "+
				"finish the upgrade", "key", op.Key)
		})
		return syscall.EOPNOTSUPP
	}
	return nil
}
