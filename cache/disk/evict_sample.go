package disk

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Limits of a search for victims. Examining a file takes seven system calls.
const (
	maxExactFiles = 4096            // a directory with no more files is examined whole
	sampleFiles   = 1024            // examined in a larger directory
	maxSampleTime = 3 * time.Second // on a slow disk; leaves time to evict within 10 s
	maxLarge      = 4096            // objects in a largeSet
	sampleLarge   = 256             // drawn from the largeSet for each sample

	// Files are examined and evicted in batches. The workers of a batch take a quarter of maxCalls.
	batchFiles     = 64
	filesPerWorker = 8

	// Each sample should free 1/yieldShare of its bytes, or maxYieldBytes if that is less. This bounds the search time
	// per byte that a save writes.
	yieldShare    = 32
	maxYieldBytes = 16 << 20
)

// needsSampling reports whether the directory has too many files to examine all in one search.
func (l levels) needsSampling() bool { return l.cached.total.Inodes > maxExactFiles }

// A sample collects the eviction candidates of one search.
type sample struct {
	copies, owned *evict.Selection
	bytes         int64 // of all examined objects
}

// findVictims replaces the candidates with the next files of the walk. IDs are hashes, so these files are a fair
// sample. The caller must have the turn.
func (r *reclaimer) findVictims(ctx context.Context) {
	start := time.Now()
	if !r.victimsCurrent.Swap(true) {
		r.copies.walkAfter = time.Time{}
		r.owned.walkAfter = time.Time{}
	}
	s := &sample{copies: evict.NewSelection(maxExactFiles), owned: evict.NewSelection(maxExactFiles)}
	steps := 2 * maxExactFiles // allows for the subdirectories, and for files that arrive meanwhile
	if r.d.space.read().needsSampling() {
		steps = sampleFiles
	}
	whole, err := r.advance(ctx, s, steps)
	r.sampled = !whole
	r.yield = 0
	if r.sampled {
		r.yield = min(s.bytes/yieldShare, maxYieldBytes)
		r.offerLarge(s)
	}
	// A large object can have been offered twice.
	r.copies = victims{list: slices.Compact(s.copies.Victims()), walkAfter: r.copies.walkAfter}
	r.owned = victims{list: slices.Compact(s.owned.Victims()), walkAfter: r.owned.walkAfter}
	r.fresh = true
	isPinned := func(c evict.Candidate) bool { return c.Class == evict.Pinned && !c.Surplus }
	if len(r.copies.list) > 0 || (len(r.owned.list) > 0 && !isPinned(r.owned.list[0])) {
		r.pinnedPrefixes = 0
	}
	if err != nil || r.mayHaveUnpinned() {
		r.owned.list = slices.DeleteFunc(r.owned.list, isPinned)
	}
	if ctx.Err() != nil {
		r.victimsCurrent.Store(false) // the lists may lack the best victims
	}
	r.searchAfter = time.Now().Add(max(roomPoll, walkBackoffFactor*time.Since(start)))

	// The last entry stands for the mounted objects that are open now, or are stored later.
	summary := evict.Summarize(r.owned.list, r.yield/2)
	summary = append(summary, evict.Candidate{Class: evict.Protected, LastUse: start.UnixNano()})
	r.summary.Store(&summary)
	if !r.victimsCurrent.Load() {
		r.summary.Store(nil)
	}
}

// mayHaveUnpinned reports whether the samples so far may have missed a victim that is not pinned.
func (r *reclaimer) mayHaveUnpinned() bool { return r.sampled && r.pinnedPrefixes <= prefixes }

// advance continues the walk, and then the next one, for up to the given number of steps. It reports whether
// it did a whole walk, and returns the error of that walk.
func (r *reclaimer) advance(ctx context.Context, s *sample, steps int) (whole bool, _ error) {
	start := time.Now()
	began := false
	for steps > 0 && ctx.Err() == nil && time.Since(start) < maxSampleTime {
		if r.d.space.walk == nil {
			r.beginWalk()
			began = true
		}
		taken, ended, err := r.step(s, min(steps, batchFiles))
		r.walked.Add(int64(taken))
		if ended && began {
			return true, err
		}
		steps -= taken
	}
	return false, nil
}

// offerLarge adds random members of the largeSet to a sample.
func (r *reclaimer) offerLarge(s *sample) {
	g := &r.d.space
	g.mu.Lock()
	large := maps.Clone(g.large)
	g.mu.Unlock()
	for _, id := range large.draw(sampleLarge) {
		m, err := r.d.measure(id)
		if err == nil {
			r.offer(m, s)
			continue
		}
		g.mu.Lock()
		delete(g.large, id)
		g.mu.Unlock()
	}
}

// Sharing is an optional interface of a [Policy] that divides the cache among tenants and pins.
type Sharing interface {
	// Holder returns the tenant at whose cost a mounted object is evicted.
	Holder(obj chunk.Object) evict.Holder
	// IsSurplus returns [evict.Candidate.Surplus] for a pinned object.
	IsSurplus(obj chunk.Object) bool
}

// offer submits an object's copies and its owned part as eviction candidates, and returns its class.
func (r *reclaimer) offer(m measured, s *sample) evict.Class {
	s.bytes += m.use.total.Bytes
	c := m.Candidate
	c.Bytes = m.use.total.Bytes
	c.InUse = c.InUse || r.d.space.isLent(c.ID)
	c.Class = evict.Copy
	hasCopies := m.use.copies.positive()
	if hasCopies {
		s.copies.Offer(c)
	}
	if !m.use.owned().positive() {
		return c.Class
	}
	c.Class = evict.Idle
	c.Bytes = m.use.owned().Bytes
	c.LastUse = undoBackdating(c.LastUse)
	if p := r.d.cfg.Policy; p != nil {
		obj := m.files.object
		if obj == (chunk.Object{}) {
			return c.Class // removed or damaged
		}
		c.Class, c.Rank = p.ClassifyStored(obj, c.ID, c.LastUse)
		if c.Class > evict.Stale && !hasCopies && !r.ownsAny(obj, c.ID) {
			c.Class = evict.Copy // it has been handed over to its new owner
		}
		if sharing, ok := p.(Sharing); ok {
			if c.Class == evict.Protected {
				c.Holder = sharing.Holder(obj)
			}
			c.Surplus = c.Class == evict.Pinned && sharing.IsSurplus(obj)
		}
	}
	s.owned.Offer(c)
	if c.Class <= evict.Stale { // counted as owned, so evicting it relieves either shortage
		s.copies.Offer(c)
	}
	return c.Class
}

// ownsAny reports whether this node owns any chunk of an object, or has yet to hand one over.
func (r *reclaimer) ownsAny(obj chunk.Object, id chunk.ObjectID) bool {
	perChunk := r.d.cfg.Geometry.BlocksPerChunk()
	for first := uint32(0); first < r.d.cfg.Geometry.Blocks(obj.Size); first += perChunk {
		if r.d.cfg.Policy.Owns(obj, id, first) || r.d.cfg.Policy.HandsOver(obj, id, first) {
			return true
		}
	}
	return false
}

// A largeSet holds the sizes of roughly the largest maxLarge objects. A few checkpoints among millions of
// images may take most of the space, and yet be in no sample.
type largeSet map[chunk.ObjectID]int64

// update records the allocated bytes of an object. In a full set, the object replaces a random smaller one.
func (s largeSet) update(id chunk.ObjectID, bytes int64) {
	if bytes <= maxInlineBytes {
		delete(s, id)
		return
	}
	s[id] = bytes
	if len(s) <= maxLarge {
		return
	}
	for other := range s { // a random member
		if s[other] < bytes {
			id = other
		}
		break
	}
	delete(s, id)
}

// draw returns up to n random members, each with a chance in proportion to its size. See Efraimidis and Spirakis,
// "Weighted random sampling with a reservoir", 2006.
func (s largeSet) draw(n int) []chunk.ObjectID {
	keys := make(map[chunk.ObjectID]float64, len(s))
	for id, bytes := range s {
		keys[id] = rand.ExpFloat64() / float64(bytes)
	}
	ids := slices.SortedFunc(maps.Keys(s), func(a, b chunk.ObjectID) int { return cmp.Compare(keys[a], keys[b]) })
	return ids[:min(n, len(ids))]
}
