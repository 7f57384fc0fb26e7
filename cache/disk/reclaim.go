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
	turn  chan struct{} // held during a round of maintenance; a channel, so that waiters can give up
	walks sync.Mutex    // serializes directory walks

	victimsCurrent atomic.Bool   // the policy is unchanged since victims were chosen
	pinsCurrent    atomic.Bool   // the policy is unchanged since pinned data was counted
	refused        atomic.Bool   // an owned block found no space since the last eviction
	emptied        atomic.Bool   // files were removed externally, so usage must be recounted
	incoming       atomic.Uint32 // highest evict.Class that needed space since the last eviction

	// Guarded by turn.
	victims        [kinds]victims
	walkedFor      evict.Class // incoming class for which victims were chosen
	quotaWalkAfter time.Time   // earliest next quota walk
	countAfter     time.Time   // earliest retry of a failed count
	pinWalkAfter   time.Time   // earliest next count of pinned data
	reviewAfter    time.Time   // earliest next review of loans
	pinned         Amount      // found by the running walk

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

// offer submits an object's copies and its owned part as eviction candidates. A pinned owned part is only
// counted. Objects on loan never become victims, because they could fill a selection.
func (r *reclaimer) offer(m measured, sel *selections) {
	c := m.Candidate
	lent, charged := r.d.space.loanState(c.ID)
	if charged {
		return // even if it is pinned, because the budget must not count it twice
	}
	c.InUse = c.InUse || lent
	if m.use.copies > 0 {
		c.Class, c.Bytes = evict.Copy, m.use.copies
		sel[ofCopies].Offer(c)
	}
	if m.use.copies == m.use.used && (m.mode == modeCopy || m.mode == modeOverflow) {
		return
	}
	c.Class, c.Bytes = evict.Idle, m.use.used
	if p := r.d.cfg.Policy; p != nil {
		obj, err := r.d.store.identity(c.ID)
		if err != nil {
			return // removed or damaged
		}
		c.Class, c.Rank = p.Classify(obj, c.ID)
		if c.Class > evict.Stale && m.use.copies == 0 && !r.ownsAny(obj, c.ID) {
			c.Class = evict.Copy // ownership has moved
		}
	}
	switch {
	case c.Class == evict.Pinned:
		r.pinned = r.pinned.Plus(m.use.owned())
	case c.Class <= evict.Copy: // accounted as owned, so evicting it relieves either shortage
		sel[ofCopies].Offer(c)
		sel[ofOwned].Offer(c)
	case c.Class < evict.Protected || evict.Displaces(r.walkedFor, c.Class):
		sel[ofOwned].Offer(c)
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
	fresh     bool      // this round made the list and has evicted every candidate that it took
}

// The kinds of victims.
const (
	ofCopies = iota // blocks that other nodes own
	ofOwned
	kinds
)

// selections collects a walk's eviction candidates by kind.
type selections [kinds]*evict.Selection

// reclaim evicts for the writes since the last call.
func (r *reclaimer) reclaim(ctx context.Context) {
	var wanted Amount
	if r.refused.Swap(false) {
		wanted = writeOverhead.Plus(Amount{Bytes: r.d.cfg.Geometry.BlockBytes})
	}
	r.reclaimFor(ctx, evict.Class(r.incoming.Swap(0)), wanted)
}

// restoreSize requests eviction if files that were charged without waiting exceed the size.
func (r *reclaimer) restoreSize() {
	l := &r.d.space
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cfg.SizeBytes > 0 && l.charged().Bytes > 0 && l.uncached()+l.used() > l.cfg.SizeBytes {
		r.needSpace(evict.Pinned)
	}
}

// An eviction is the state of one call of reclaimFor.
type eviction struct {
	incoming   evict.Class
	wanted     Amount // could not be allocated
	need       demand
	rewalked   bool // the victims were chosen again before displacing mounted data
	displacing bool // mounted data has to give way
	evicted    bool
}

// reclaimFor evicts until wanted and the slack are free or no candidate remains. It reports whether
// it evicted anything. incoming is the highest class that needs space, or zero if no write does.
func (r *reclaimer) reclaimFor(ctx context.Context, incoming evict.Class, wanted Amount) bool {
	r.reviewLoans(ctx) // what the kernel has returned gives way before owned data
	e := eviction{incoming: max(evict.Idle, incoming), wanted: wanted, need: r.d.space.pressure(wanted)}
	if incoming == evict.NoStore {
		e.need.owned = Amount{} // keep the cache full
	}
	if !e.need.any() {
		return false
	}
	if !r.victimsCurrent.Swap(true) {
		r.victims = [kinds]victims{}
	}
	if e.incoming > r.walkedFor {
		r.victims[ofOwned] = victims{} // more classes are now evictable
	}
	r.victims[ofOwned].fresh = false
	for kind := range kinds {
		r.evictKind(ctx, kind, &e)
	}
	return e.evicted
}

// evictKind evicts victims of one kind while that reduces e.need.
//
// Eviction normally runs ahead of need. Mounted data gives way to another class only if the space
// has run out and a new walk finds nothing of a lower class.
func (r *reclaimer) evictKind(ctx context.Context, kind int, e *eviction) {
	v := &r.victims[kind]
	for e.need.wants(kind) && ctx.Err() == nil {
		if len(v.list) == 0 && !r.findVictims(ctx, kind, e.incoming) {
			return
		}
		c := v.list[0]
		allowed := evictable(c.Class, e.incoming, e.need)
		if allowed && c.Class >= evict.Recent && c.Class != e.incoming && !e.displacing {
			if !r.d.space.lacksRoomForOwned(e.wanted) {
				return
			}
			if !v.fresh && !e.rewalked {
				*v = victims{}
				e.rewalked = true
				continue
			}
			e.displacing = true
		}
		v.list = v.list[1:]
		if !allowed {
			continue
		}
		switch freed, err := r.evict(c); {
		case err != nil:
			r.d.log.Error("evict", "object", c.ID, "error", err)
		case freed < 0:
			v.fresh = false
		default:
			v.walkAfter = time.Time{}
			e.need = e.need.less(kind, Amount{freed, 1}) // at least the sidecar's inode
			e.evicted = true
		}
	}
}

// evictable reports whether resident data may be evicted for incoming data. A full file system
// makes all unprotected data evictable.
func evictable(resident, incoming evict.Class, need demand) bool {
	if resident < evict.Protected && need.either.positive() {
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
		sel[i] = r.newSelection()
	}
	r.walkedFor = incoming
	r.pinned = Amount{}
	if err := r.walk(ctx, &sel); err != nil && ctx.Err() == nil {
		r.d.log.Error("cannot find eviction candidates", "error", err)
	}
	if ctx.Err() != nil {
		return false // a partial list may lack the best victims
	}
	for i := range sel {
		r.victims[i].list = sel[i].Victims()
		r.victims[i].fresh = true
	}
	r.d.space.mu.Lock()
	r.d.space.pinned = r.pinned
	r.d.space.mu.Unlock()
	r.victims[kind].walkAfter = time.Now().Add(max(minWalkBackoff, walkBackoffFactor*time.Since(start)))
	return len(r.victims[kind].list) > 0
}

// newSelection returns an empty selection of a size that suits the number of cached files.
func (r *reclaimer) newSelection() *evict.Selection {
	r.d.space.mu.Lock()
	defer r.d.space.mu.Unlock()
	return evict.NewSelection(int(min(max(r.d.space.sum.inodes/victimShare, minSpareVictims), maxSpareVictims)))
}

// countPinned updates the amount of pinned data after a change of policy, if charges are large
// enough for their limit to matter.
func (r *reclaimer) countPinned(ctx context.Context) {
	l := &r.d.space
	l.mu.Lock()
	reserve := l.relayReserve()
	matters := !reserve.Covers(l.charged()) || l.pinned.positive()
	l.mu.Unlock()
	start := time.Now()
	if !matters || start.Before(r.pinWalkAfter) || r.pinsCurrent.Swap(true) {
		return
	}
	r.victims[ofOwned] = victims{}
	r.findVictims(ctx, ofOwned, evict.Idle)
	r.pinWalkAfter = time.Now().Add(walkBackoffFactor * time.Since(start))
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
	if f.lastUse.Load() > c.LastUse || !r.d.settleLoan(c.ID) {
		return -1, nil
	}
	_, modTime := r.d.store.usedBy(c.ID)
	if modTime == 0 || modTime > c.LastUse {
		return -1, nil
	}
	f.lastUse.Store(max(f.lastUse.Load(), modTime)) // keep the access time
	if meta, err := r.d.fs.Stat(r.d.store.metaPath(c.ID)); err == nil && c.Class == evict.Copy &&
		(meta.Mode == modeMixed || meta.Mode == modeOwned) {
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
		if r.d.space.loanOf(id) != nil {
			continue // until reviewLoans ends it
		}
		freed, err := r.evict(evict.Candidate{ID: id, Class: evict.Stale, LastUse: math.MaxInt64})
		if err != nil {
			r.d.log.Warn("cannot remove cached object", "object", id, "error", err)
		}
		onLoan := r.d.space.loanOf(id) != nil
		r.mu.Lock()
		if freed >= 0 || err != nil || !onLoan && !r.d.files.inUse(id) {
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
	r.turn <- struct{}{}
	defer func() { <-r.turn }()
	r.retryUnlinks()
	r.reviewLoans(ctx)
	r.dropUnused(ctx)
	if r.emptied.Swap(false) {
		if err := r.walk(ctx, nil); err != nil {
			r.emptied.Store(true)
		}
	}
	if r.d.space.exact() || r.count(ctx) {
		r.restoreSize()
		r.reclaim(ctx)
		r.enforceQuotas(ctx)
		r.countPinned(ctx)
		r.d.space.budget.UpdateDiskLimit()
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
