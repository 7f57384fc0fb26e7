package prefetch

import (
	"path"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// modelConfig is the file that transformers reads before the weights.
	modelConfig = "config.json"
	// indexSuffix turns the name of a model's weights into that of the index of their shards.
	indexSuffix = ".index.json"
)

// A modelHistory describes a directory that may hold a model.
type modelHistory struct {
	configRead time.Time
	indexRead  time.Time
}

// noteModelFile records the open of a model's configuration or index. After both, the owners load the first
// shards. A loader builds the model between reading the index and opening a shard, and the download overlaps
// with that.
func (g *Group) noteModelFile(name string) {
	weights, isIndex := strings.CutSuffix(name, indexSuffix)
	isIndex = isIndex && IsWeights(weights) && g.Bucket != nil
	if !isIndex && path.Base(name) != modelConfig {
		return
	}
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	h := historyOf[modelHistory](g, scopeModel, path.Dir(name), now)
	switch {
	case !isIndex:
		h.configRead = now
	case now.Sub(h.configRead) < historyTTL && now.Sub(h.indexRead) >= historyTTL && g.context().Err() == nil:
		h.indexRead = now
		g.tasks.Go(func() { g.loadShards(weights) })
	}
}

// loadShards starts to download the shards that replace the named weights file. A listing finds them, so that
// no tenant's file has to be parsed.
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

// LoadsModel reports whether the file holds weights that are about to be loaded in full, and if so
// switches the Reader to [Whole]. Call it before the first read.
func (r *Reader) LoadsModel() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.kind.isWeights() || !r.speculates() {
		return false
	}
	g := r.group
	signs := modelSigns{owned: r.conditions().Owned}
	r.withSeries(func(h *seriesHistory) {
		model := historyOf[modelHistory](g, scopeModel, path.Dir(r.name), time.Now())
		signs.configured = time.Since(model.configRead) < historyTTL
		signs.carried = h.carried
	})
	if signs.showFullLoad(r.size) {
		r.mode = Whole
	}
	r.expected = signs.configured && r.mode != Whole
	if r.mode == Whole && g.OnWait != nil && !g.ModelIsBroadcast() {
		g.OnWait(r.name, priceOf(r.size), g.Bytes) // the other shards will be needed too
	}
	return r.mode == Whole
}

// ModelIsBroadcast reports whether many nodes were reading the weights that were streamed last. The next shard then
// continues that stream, because a download beside it would compete for the same links.
func (g *Group) ModelIsBroadcast() bool { return g.modelIsBroadcast.Load() }

// loadAtOwners has the owners load the file and the model's following shards. r.mu must be held.
func (r *Reader) loadAtOwners(now time.Time) {
	g := r.group
	r.expected = false
	if !g.fits(r.size) {
		return
	}
	if g.OnWait != nil {
		g.OnWait(r.name, priceOf(r.size), g.Bytes)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	o := historyOf[objectHistory](g, scopeObject, r.name, now)
	g.hint(g.context(), &o.hints, r.speculator, between(o.bought, r.size), chunk.Prefetch)
	o.bought = r.size
}
