package node

import (
	"path/filepath"
	"time"

	"github.com/shardwell/shardwell/fuse/readonly/tarindex"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// tarsName is the subdirectory of the first cache directory that stores tar indexes.
const tarsName = "tars"

// Tar indexes may use 1/tarsShare of that directory, within these bounds. An index needs only tens
// of bytes per member.
const (
	tarsShare    = 256
	minTarsBytes = 4 << 20
	maxTarsBytes = 4 << 30
)

// newTars creates the tar index cache.
func (n *Node) newTars() *tarindex.Cache {
	cfg := tarindex.Config{
		Open: func(obj chunk.Object) (tarindex.Source, error) {
			return objects.OpenTar(n.cache, obj)
		},
		Fetch:   n.cluster.peers.TarIndex,
		Publish: n.cluster.peers.GiveTarIndex, StripeThreshold: int64(n.cfg.StripeThreshold),
		BlockBytes: n.geometry.BlockBytes, DiskTimeout: time.Duration(n.cfg.DiskTimeout), Logger: n.log,
	}
	cfg.MemoryBytes = min(tarindex.DefaultMemoryBytes, int64(n.arena.Buffers())*n.geometry.BlockBytes/4)
	cfg.ScanBytes = 4 * cfg.MemoryBytes
	if len(n.disks.Dirs()) > 0 {
		cfg.Dir = filepath.Join(n.disks.Dirs()[0].Path(), tarsName)
		_, budget := n.disks.Dirs()[0].Usage()
		cfg.DirBytes = max(minTarsBytes, min(maxTarsBytes, budget/tarsShare))
		cfg.Reserve = n.disks.Dirs()[0].ReserveExternal
	}
	return tarindex.NewCache(cfg)
}

// observeTarBlock passes a fetched block to the streaming tar indexer.
func (n *Node) observeTarBlock(obj chunk.Object, id chunk.ObjectID, b chunk.Block) {
	n.tars.Observe(obj, id, int64(b.Index)*n.geometry.BlockBytes, b.Data)
}
