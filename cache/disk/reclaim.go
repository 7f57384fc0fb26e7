package disk

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A reclaimer frees space in a directory. [Dir.Run] drives it.
type reclaimer struct {
	d     *Dir
	kick  chan struct{} // wakes Dir.Run
	walks sync.Mutex    // serializes directory walks

	victimsCurrent atomic.Bool   // the policy is unchanged since victims were chosen
	emptied        atomic.Bool   // files were removed externally, so usage must be recounted
	incoming       atomic.Uint32 // highest evict.Class that needed space since the last eviction

	// Used only by Dir.Run.
	victims        [kinds]victims
	walkedFor      evict.Class // incoming class for which victims were chosen
	quotaWalkAfter time.Time   // earliest next quota walk
	countAfter     time.Time   // earliest retry of a failed count

	mu      sync.Mutex
	drops   map[chunk.ObjectID]struct{} // objects to remove once unreferenced
	unlinks map[chunk.ObjectID]struct{} // damaged objects that could not be unlinked yet
	full    map[evict.Dataset]int64     // bytes each dataset needs beyond its quota
}

// recountLater schedules a recount of the directory's usage.
func (r *reclaimer) recountLater() {
	r.emptied.Store(true)
	r.wake()
}

// released resumes a pending drop after an object loses its last reference.
func (r *reclaimer) released(id chunk.ObjectID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := r.drops[id]; ok {
		r.wake()
	}
}

// needSpace records the class of a block that needs space, which limits what can be evicted.
func (r *reclaimer) needSpace(class evict.Class) {
	for {
		old := r.incoming.Load()
		if uint32(class) <= old || r.incoming.CompareAndSwap(old, uint32(class)) {
			return
		}
	}
}

// offer submits an object's copies and its owned part as eviction candidates.
func (r *reclaimer) offer(m measured, sel *selections) {
	c := m.Candidate
	if m.use.copies > 0 {
		c.Class, c.Bytes = evict.Copy, m.use.copies
		sel[ofCopies].Offer(c)
	}
	if m.use.copies == m.use.used && (m.mode == modeCopy || m.mode == modeOverflow) {
		return
	}
	c.Class, c.Bytes = evict.Idle, m.use.used
	if p := r.d.cfg.Policy; p != nil && !c.InUse {
		obj, err := r.d.store.identity(c.ID)
		if err != nil {
			return // removed or damaged
		}
		c.Class, c.Rank = p.Classify(obj, c.ID)
		if c.Class > evict.Stale && m.use.copies == 0 && !r.ownsAny(obj, c.ID) {
			c.Class = evict.Copy // ownership has moved
		}
	}
	if c.Class < evict.Protected || evict.Displaces(r.walkedFor, c.Class) {
		sel[kindOf(c.Class)].Offer(c)
	}
}

// ownsAny reports whether this node owns any chunk of an object.
func (r *reclaimer) ownsAny(obj chunk.Object, id chunk.ObjectID) bool {
	perChunk := r.d.cfg.Geometry.BlocksPerChunk()
	for first := uint32(0); first < r.d.cfg.Geometry.Blocks(obj.Size); first += perChunk {
		if r.d.cfg.Policy.Owns(obj, id, first) {
			return true
		}
	}
	return false
}

// victims is the eviction queue for one kind.
type victims struct {
	list      []evict.Candidate
	walkAfter time.Time // earliest time to refill list
}

// The kinds of victims.
const (
	ofCopies = iota // blocks that other nodes own
	ofOwned
	kinds
)

func kindOf(c evict.Class) int {
	if c <= evict.Copy {
		return ofCopies
	}
	return ofOwned
}

// selections collects a walk's eviction candidates by kind.
type selections [kinds]*evict.Selection

// reclaim evicts until there is enough space or no candidate remains.
func (r *reclaimer) reclaim(ctx context.Context) {
	need := r.d.space.pressure()
	if !need.any() {
		return
	}
	if !r.victimsCurrent.Swap(true) {
		r.victims = [kinds]victims{}
	}
	incoming := evict.Class(r.incoming.Swap(0))
	if incoming == 0 {
		need.owned = 0 // no write is waiting, so keep the cache full
		if !need.any() {
			return
		}
	}
	incoming = max(evict.Idle, incoming)
	if incoming > r.walkedFor {
		r.victims[ofOwned] = victims{} // more classes are now evictable
	}
	for kind := range kinds {
		for need.wants(kind) && ctx.Err() == nil {
			v := &r.victims[kind]
			if len(v.list) == 0 && !r.findVictims(ctx, kind, incoming) {
				break
			}
			c := v.list[0]
			v.list = v.list[1:]
			if !evictable(c.Class, incoming, need) {
				continue
			}
			freed, err := r.evict(c)
			switch {
			case err != nil:
				r.d.log.Error("evict", "object", c.ID, "error", err)
			case freed >= 0:
				v.walkAfter = time.Time{}
				need = need.less(kind, freed, 2)
			}
		}
	}
}

// evictable reports whether resident data may be evicted for incoming data. A full file system
// makes all unprotected data evictable.
func evictable(resident, incoming evict.Class, need demand) bool {
	if resident < evict.Protected && (need.bytes > 0 || need.files > 0) {
		return true
	}
	return resident <= evict.Copy || evict.Displaces(incoming, resident)
}

// findVictims refills the eviction queues and reports whether it found a victim of the given kind.
// It backs off between fruitless walks.
func (r *reclaimer) findVictims(ctx context.Context, kind int, incoming evict.Class) bool {
	start := time.Now()
	if start.Before(r.victims[kind].walkAfter) {
		return false
	}
	var sel selections
	for i := range sel {
		sel[i] = evict.NewSelection(maxSpareVictims)
	}
	r.walkedFor = incoming
	if err := r.walk(ctx, &sel); err != nil && ctx.Err() == nil {
		r.d.log.Error("cannot find eviction candidates", "error", err)
	}
	for i := range sel {
		r.victims[i].list = sel[i].Victims()
	}
	r.victims[kind].walkAfter = time.Now().Add(max(minWalkBackoff, walkBackoffFactor*time.Since(start)))
	return len(r.victims[kind].list) > 0
}

// evict removes an object, or only its copies if it is partly owned. It returns the bytes freed, or
// -1 if the object is missing, in use or was used after selection.
func (r *reclaimer) evict(c evict.Candidate) (int64, error) {
	used, _ := r.d.store.usedBy(c.ID) // measure first: claim may drop overflow blocks
	f, ok := r.d.claim(c.ID)
	if !ok {
		return -1, nil
	}
	defer f.unclaim()
	if f.lastUse.Load() > c.LastUse {
		return -1, nil
	}
	_, modTime := r.d.store.usedBy(c.ID)
	if modTime == 0 || modTime > c.LastUse {
		return -1, nil
	}
	f.lastUse.Store(max(f.lastUse.Load(), modTime)) // keep the access time
	if meta, err := r.d.fs.Stat(r.d.store.metaPath(c.ID)); err == nil && c.Class == evict.Copy && (meta.Mode == modeMixed || meta.Mode == modeOwned) {
		// Closing may have turned overflow into owned blocks, so include modeOwned.
		keeps, err := f.evictCopies()
		if err != nil {
			return -1, err
		}
		if keeps {
			left, _ := r.d.store.usedBy(c.ID)
			r.d.stats.EvictedBytes.Add(used - left)
			return used - left, nil
		}
	}
	if err := r.d.removeFiles(c.ID, false); err != nil {
		return -1, err
	}
	r.d.stats.EvictedObjects.Add(1)
	r.d.stats.EvictedBytes.Add(used)
	r.d.log.Debug("evicted", "object", c.ID, "bytes", used)
	return used, nil
}

// maxDrops limits the queue of objects to remove. Normal eviction handles any excess.
const maxDrops = 64 << 10

// Drop schedules an object for removal once it is unreferenced.
func (d *Dir) Drop(id chunk.ObjectID) { d.reclaimer.dropLater(id) }

func (r *reclaimer) dropLater(id chunk.ObjectID) {
	r.mu.Lock()
	if r.drops == nil {
		r.drops = make(map[chunk.ObjectID]struct{})
	}
	if len(r.drops) < maxDrops {
		r.drops[id] = struct{}{}
	}
	r.mu.Unlock()
	r.wake()
}

// dropUnused removes the unreferenced objects passed to Drop.
func (r *reclaimer) dropUnused(ctx context.Context) {
	r.mu.Lock()
	var ids []chunk.ObjectID
	for id := range r.drops {
		if !r.d.files.inUse(id) {
			ids = append(ids, id)
		}
	}
	r.mu.Unlock()
	for _, id := range ids {
		if ctx.Err() != nil {
			return
		}
		freed, err := r.evict(evict.Candidate{ID: id, Class: evict.Stale, LastUse: math.MaxInt64})
		if err != nil {
			r.d.log.Warn("cannot remove cached object", "object", id, "error", err)
		}
		r.mu.Lock()
		if freed >= 0 || err != nil || !r.d.files.inUse(id) {
			delete(r.drops, id)
		}
		r.mu.Unlock()
	}
}

// wake schedules a round of maintenance.
func (r *reclaimer) wake() {
	select {
	case r.kick <- struct{}{}:
	default:
	}
}

// work runs one round of maintenance.
func (r *reclaimer) work(ctx context.Context) {
	r.retryUnlinks()
	r.dropUnused(ctx)
	if r.emptied.Swap(false) {
		if err := r.walk(ctx, nil); err != nil {
			r.emptied.Store(true)
		}
	}
	if r.d.space.exact() || r.count(ctx) {
		r.reclaim(ctx)
		r.enforceQuotas(ctx)
	}
}

// count measures usage after an unclean stop and reports success. It backs off after a failure.
func (r *reclaimer) count(ctx context.Context) bool {
	start := time.Now()
	if start.Before(r.countAfter) {
		return false
	}
	if err := r.walk(ctx, nil); err != nil {
		if ctx.Err() == nil {
			r.d.log.Error("cannot count cached bytes", "error", err)
		}
		r.countAfter = time.Now().Add(max(countBackoff, walkBackoffFactor*time.Since(start)))
		return false
	}
	r.d.log.Info("recounted cached bytes after an unclean shutdown", "took", time.Since(start))
	return true
}

// unlinkLater queues an object for retryUnlinks.
func (r *reclaimer) unlinkLater(id chunk.ObjectID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.unlinks == nil {
		r.unlinks = make(map[chunk.ObjectID]struct{})
	}
	if len(r.unlinks) < maxDrops {
		r.unlinks[id] = struct{}{}
	}
}

func (r *reclaimer) unlinkPending(id chunk.ObjectID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, pending := r.unlinks[id]
	return pending
}

// retryUnlinks removes discarded objects whose unlink failed.
func (r *reclaimer) retryUnlinks() {
	r.mu.Lock()
	ids := slices.Collect(maps.Keys(r.unlinks))
	r.mu.Unlock()
	for _, id := range ids {
		f, ok := r.d.claim(id)
		if !ok {
			continue
		}
		err := r.d.removeFiles(id, false)
		f.unclaim()
		if err != nil {
			r.d.log.Debug("cannot unlink damaged object from cache", "object", id, "error", err)
			continue
		}
		r.mu.Lock()
		delete(r.unlinks, id)
		r.mu.Unlock()
	}
}
