package prefetch

import (
	"path"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxSingleFileBytes is the largest model in one file that a node fetches in full because its configuration was read.
// It bounds what a rank wastes if it needs only slices. Models that are split across nodes are far larger.
const maxSingleFileBytes = 1 << 30

// A modelPolicy serves a reader of weights or of a checkpoint. It wants its data at full speed, but a rank may
// need only some tensors, or slices of them.
type modelPolicy struct{}

func (modelPolicy) lookahead(p position) lookahead {
	g := p.guessByStart()
	if p.readsOneSlice() {
		// Otherwise the lookahead would grow by a few blocks at a time, and each step would be a request to a peer.
		g.likely = p.path.RequestEnd(p.stream.next+g.likely) - p.stream.next
	}
	return p.clipUnlessOwned(p.paced(g))
}

// readsOneSlice reports whether the stream is long, and most of what its descriptor has read. Fetching to the end of a
// request then wastes less than a request for each rank. A rank that takes a slice of every tensor does not qualify,
// because it would waste that much for each tensor. Nor does a reader of safetensors, which may reopen the file for
// each tensor, or of an unshared file, whose waste would come from the origin.
func (p position) readsOneSlice() bool {
	s := p.stream
	long := s.run > headerLimit || (s.run >= sliceBytes && !s.fromStart())
	return p.kind == kindWeights && !p.path.Unshared && long && s.run > p.total-p.total/4
}

// waitUse counts waits only after a seek. A sequential reader is served by its lookahead.
func (modelPolicy) waitUse(r *reading) waitUse {
	if r.seeked {
		return countNow
	}
	return countNever
}

// A modelHistory describes a directory that may hold a model.
type modelHistory struct {
	configRead time.Time
	waited     time.Time // when a reader of the weights last waited for the origin
}

// noteConfig records the open of a model's configuration, which transformers reads before the weights.
func (g *Group) noteConfig(name string) {
	if path.Base(name) == "config.json" {
		g.mu.Lock()
		defer g.mu.Unlock()
		historyOf[modelHistory](g, path.Dir(name), time.Time{}).configRead = time.Now()
	}
}

// LoadsModel predicts whether the file holds model weights that are about to be read in full. If so, it switches the
// Reader to [Whole] and returns true. Call it before the first read.
//
// The prediction uses two signs: the model's configuration file was read, and the preceding shard was read in full.
// Both are normally required, because a rank that needs only slices also reads the configuration.
func (r *Reader) LoadsModel() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.kind.isWeights() || !r.speculates() {
		return false
	}
	if extension(r.name) == ".distcp" {
		return false // after its own files, a rank opens those of others for a few replicated tensors
	}
	conditions := r.conditions()
	owned := conditions.Owned
	// With an unshared file, a wrong guess would cost an origin copy for each node.
	smallModel := isWholeModel(r.name) && r.size <= maxSingleFileBytes && !conditions.Unshared
	r.withSeries(func(h *seriesHistory) {
		model := historyOf[modelHistory](r.group, path.Dir(r.name), time.Time{})
		configured := time.Since(model.configRead) < historyTTL
		follows := h.carried > 0
		// A loader may reopen the file for each tensor. Unless the cache keeps the file, each open would download it.
		configSuffices := configured && r.group.fits(r.size)
		switch {
		case configured && follows,
			owned && (configSuffices || follows), // a wrong guess causes no traffic between nodes
			configSuffices && smallModel,
			h.carried >= 2*r.size: // a wrong guess adds at most 50% to this node's traffic
			r.mode = Whole
		}
		r.loadsNext = configured && isModelShard(r.name)
		r.expected = configured && r.mode != Whole
	})
	return r.mode == Whole
}

// loadAtOwners has the owners load the whole file, if it fits. r.mu must be held.
func (r *Reader) loadAtOwners() {
	g := r.group
	r.expected = false
	g.mu.Lock()
	defer g.mu.Unlock()
	if o := historyOf[objectHistory](g, r.name, time.Now()); g.fits(r.size) {
		g.hint(g.context(), &o.hints, r.speculator, between(o.requested, r.size), chunk.Prefetch)
		o.requested = r.size
	}
}

// noteModelWait records that a reader of this file's model had to wait for the origin.
func (r *Reader) noteModelWait() {
	r.group.mu.Lock()
	defer r.group.mu.Unlock()
	historyOf[modelHistory](r.group, path.Dir(r.name), time.Time{}).waited = time.Now()
}

// loadNextShard has the owners load the rest of this shard and then the next one, unless the model seems to be
// cached. A rank that reads slices would otherwise wait for the origin at the start of each shard. r.mu must be held.
func (r *Reader) loadNextShard() {
	g := r.group
	r.loadsNext = false
	next := FollowingShards(r.name, 1)
	if len(next) == 0 || g.LoadAtOwners == nil || r.speculator == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	model := historyOf[modelHistory](g, path.Dir(r.name), time.Time{})
	o := historyOf[objectHistory](g, r.name, time.Now())
	if o.nextRequested || time.Since(model.waited) > historyTTL || !g.fits(2*r.size) || g.context().Err() != nil {
		return
	}
	o.nextRequested = true
	o.requested = r.size
	g.tasks.Go(func() {
		_ = r.speculator.FetchAhead(g.ctx, 0, r.size, chunk.Prefetch) // the reader fetches what is missing
		g.LoadAtOwners(g.ctx, next[0])
	})
}
