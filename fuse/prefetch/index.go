package prefetch

import (
	"path"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// indexSuffix turns the name of a model's weights into that of the index of their shards.
const indexSuffix = ".index.json"

// ExpectShards has the owners load the first shards of a model whose configuration was read. The file
// is the model's index; see [IsModelIndex]. A loader builds the model between reading the index and
// opening a shard, and the download overlaps with that. ExpectShards does not block.
//
// A listing finds the shards, so that no tenant's file has to be parsed.
func (r *Reader) ExpectShards() {
	r.mu.Lock()
	defer r.mu.Unlock()
	g := r.group
	now := time.Now()
	if !r.speculates() || g.Bucket == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	h := historyOf[modelHistory](g, scopeModel, path.Dir(r.name), now)
	if now.Sub(h.configRead) >= historyTTL || now.Sub(h.indexRead) < historyTTL || g.context().Err() != nil {
		return
	}
	h.indexRead = now
	g.tasks.Go(func() { g.loadShards(strings.TrimSuffix(r.name, indexSuffix)) })
}

// loadShards starts to download the shards that replace the named weights file.
func (g *Group) loadShards(weights string) {
	prefix := strings.TrimSuffix(weights, path.Ext(weights)) + "-"
	page, _, _ := g.Bucket.List(g.ctx, prefix, "") // without a listing, the first open starts the download
	first := slices.IndexFunc(page, func(obj chunk.Object) bool {
		return IsModelShard(obj.Key) && path.Dir(obj.Key) == path.Dir(weights) && path.Ext(obj.Key) == path.Ext(weights)
	})
	if first < 0 || !g.fits(page[first].Size) {
		return
	}
	shard := page[first]
	g.Bucket.FetchAhead(g.ctx, shard)
	if g.OnWait != nil {
		g.OnWait(shard.Key, priceOf(shard.Size), g.Bytes) // for the following shards
	}
}
