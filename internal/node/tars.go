package node

import (
	"path/filepath"
	"time"

	"github.com/shardwell/shardwell/fuse/tarindex"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// tarsName is the directory in the first cache directory that holds indexes of tars.
const tarsName = "tars"

// What indexes of tars may take of the first cache directory: far more than those of all
// the tars that fit it, which take some ten bytes for each of their members.
const (
	tarsShare    = 256
	minTarsBytes = 4 << 20
	maxTarsBytes = 4 << 30
)

// newTars makes the library of what this node knows of tars.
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

// tarArrived lets the index of a tar grow with each of its blocks that comes.
func (n *Node) tarArrived(obj chunk.Object, id chunk.ObjectID, b chunk.Block) {
	n.tars.Observe(obj, id, int64(b.Index)*n.geometry.BlockBytes, b.Data)
}
