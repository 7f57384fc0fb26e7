package node

import (
	"context"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/peer"
	"github.com/shardwell/shardwell/peer/member"
)

// advertiseDatasets gossips which datasets are mounted until ctx is done. Polling
// bounds the gossip, however often mounts change.
func (n *Node) advertiseDatasets(ctx context.Context) {
	for backoff.Sleep(ctx, member.DefaultBatch) == nil {
		var hashes []uint32
		for _, m := range n.mounts.All() {
			hashes = append(hashes, peer.DatasetHash(m.Bucket, m.Prefix))
		}
		if err := n.cluster.Group.SetDatasets(ctx, member.NewDatasets(hashes)); err != nil {
			n.log.Debug("the announcement of mounted datasets is still spreading", "error", err)
		}
	}
}
