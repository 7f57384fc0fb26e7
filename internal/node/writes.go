package node

import (
	"context"
	"io"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore"
)

// newStaging requires the disks. Staging may use half of the space that the cache leaves free,
// which makes the cache evict data as files grow.
func (n *Node) newStaging() *staging.Area {
	area := &staging.Area{
		Dir: n.cfg.StagingDir, Quota: int64(n.cfg.StagingQuota),
		MinFree: int64(n.cfg.MinFree) / 2, Reclaim: n.disks.Reclaim,
	}
	if dirs := n.disks.Dirs(); area.Dir == "" && len(dirs) > 0 {
		area.Dir = dirs[0].Path()
	}
	return area
}

// writeBackend implements writable.Backend by writing directly to the origin.
type writeBackend struct {
	n *Node
	m *mount.Mount
}

func (b writeBackend) Writer() (objstore.Writer, error) {
	return b.n.origins.Writer(b.m.Bucket, b.m.Principal.Identity())
}

func (b writeBackend) Staging() *staging.Area { return b.n.staging }

func (b writeBackend) Stored(ctx context.Context, info objstore.Info, content io.ReaderAt) {
	b.n.seeder.Seed(ctx, b.m.Bucket.Object(info), content)
}

func (b writeBackend) Moved(ctx context.Context, m objstore.Moved) {
	b.n.seeder.Copy(ctx, b.m.Bucket.Object(m.From), b.m.Bucket.Object(m.To))
	b.Removed(m.From)
}

func (b writeBackend) Removed(info objstore.Info) { b.n.replaced(b.m.Bucket, []objstore.Info{info}) }
