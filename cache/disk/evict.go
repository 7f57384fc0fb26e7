package disk

import (
	"context"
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
	d    *Dir
	kick chan struct{} // wakes Dir.Run
	turn chan struct{} // held during a round of maintenance; a channel, so that waiters can give up

	charging sync.Mutex  // held by the charge that is evicting
	urgent   atomic.Bool // that charge still waits after its first round

	victimsCurrent atomic.Bool   // the policy is unchanged since victims were chosen
	pinsCurrent    atomic.Bool   // the policy is unchanged since pinned data was counted
	noSpace        atomic.Bool   // an admitted write got ENOSPC or EDQUOT
	emptied        atomic.Bool   // files were removed externally, so usage must be recounted
	incoming       atomic.Uint32 // highest evict.Class that needed space since the last eviction
	walked         atomic.Int64  // files and subdirectories that searches for victims have examined

	// Guarded by turn.
	copies, owned  victims
	fresh          bool      // this round chose the victims, and has skipped none
	sampled        bool      // the victims come from only a part of the directory
	pinnedPrefixes int       // subdirectories that were walked in a row, over a limit, without an unpinned victim
	walksDue       int       // walks to finish even if no victims are needed
	overLimitAt    time.Time // when enforceLimits last left the directory over a limit; zero if it is not
	enforceAfter   time.Time // earliest next attempt to restore the relay reserve
	countAfter     time.Time // earliest retry of a failed count
	pinWalkAfter   time.Time // earliest next count of pinned data
	reviewAfter    time.Time // earliest next review of loans

	quotaWalkAfter time.Time // earliest next quota walk; only enforceQuotas uses it

	mu      sync.Mutex
	drops   map[chunk.ObjectID]struct{} // objects to remove once unreferenced
	unlinks map[chunk.ObjectID]struct{} // damaged objects that could not be unlinked yet
	full    map[evict.Dataset]int64     // bytes each dataset needs beyond its quota
}

// victims is an eviction queue, lowest class first.
type victims struct {
	list      []evict.Candidate
	walkAfter time.Time // earliest time to refill list
}

func (v *victims) has(upTo evict.Class) bool { return len(v.list) > 0 && v.list[0].Class <= upTo }

// take removes up to limit victims of classes up to upTo from the queue, and no more than could free need.
func (v *victims) take(limit int, upTo evict.Class, need Amount) (batch []evict.Candidate) {
	for len(batch) < limit && v.has(upTo) && need.positive() {
		batch = append(batch, v.list[0])
		need = need.Minus(Amount{v.list[0].Bytes, newObjectInodes})
		v.list = v.list[1:]
	}
	return batch
}

// wake schedules a round of maintenance.
func (r *reclaimer) wake() { notify(r.kick) }

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// recountLater schedules a recount of the directory's usage.
func (r *reclaimer) recountLater() {
	r.emptied.Store(true)
	r.wake()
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

// work runs one round of maintenance. A round takes only a few samples, because saves wait for the turn.
// It schedules another round if there may be more to do.
func (r *reclaimer) work(ctx context.Context) {
	r.turn <- struct{}{}
	defer func() { <-r.turn }()
	r.retryUnlinks()
	r.reviewLoans(ctx)
	r.dropUnused(ctx)
	if r.emptied.Swap(false) && r.recount(ctx) != nil {
		r.emptied.Store(true)
	}
	if !r.count(ctx) {
		return
	}
	oneBlock := r.d.Allocation().forWrite(r.d.cfg.Geometry.BlockBytes)
	incoming := evict.Class(r.incoming.Swap(0))
	before := r.d.removals()
	r.reclaim(ctx, incoming, oneBlock)
	r.enforceLimits(ctx)
	if r.mayFreeMore(before) {
		r.needSpace(incoming)
		r.wake()
	} else {
		r.walkInBackground(ctx)
	}
	r.d.space.budget.UpdateDiskLimit()
}

// mayFreeMore reports whether another sample is worth taking: the last search covered only part of the directory, and
// something has been evicted. before is an earlier result of [Dir.removals].
func (r *reclaimer) mayFreeMore(before int64) bool { return r.sampled && r.d.removals() != before }

// A shortage returns how much remains to be evicted.
type shortage func(levels) Amount

// watermarks returns a shortage that evicts until level reaches high. For a resource that is not below low now, the
// target is only low.
func watermarks(now levels, level func(levels) Amount, low, high Amount) shortage {
	if level(now).Bytes >= low.Bytes {
		high.Bytes = low.Bytes
	}
	if level(now).Inodes >= low.Inodes {
		high.Inodes = low.Inodes
	}
	return func(l levels) Amount { return high.Minus(level(l)) }
}

// The levels that eviction raises.
func freeNow(l levels) Amount         { return l.free.Minus(l.reserved.total) }
func freeForOwnedNow(l levels) Amount { return l.freeForOwned.Minus(l.reserved.owned()) }
func belowOwnedLimit(l levels) Amount { return l.ownedLimit().Minus(l.cached.owned()) }

// reclaim makes room for wanted, and evicts a batch ahead of further writes. incoming is the highest class that needs
// space. If it is [evict.NoStore], only copies are evicted, so a full cache stays full.
func (r *reclaimer) reclaim(ctx context.Context, incoming evict.Class, wanted Amount) {
	r.fresh = false
	r.d.space.expire()
	l := r.d.space.read()
	if r.noSpace.Swap(false) { // statfs does not show every limit, such as a user's quota
		batch := func(levels) Amount { return Amount{Bytes: l.slack.Bytes} }
		if !r.evictUntil(ctx, &r.copies, evict.Copy, batch) {
			r.evictUntil(ctx, &r.owned, evict.Recent, batch)
		}
	}
	if copies := l.cached.copies.Minus(l.lent.copies); copies.positive() {
		slack := l.slack
		if copies.Bytes <= l.relayReserve.Bytes { // a full batch could empty the relay reserve
			slack.Bytes = max(r.d.cfg.Geometry.BlockBytes, min(slack.Bytes, l.relayReserve.Bytes/4))
		}
		low := wanted.atLeast(slack)
		r.evictUntil(ctx, &r.copies, evict.Copy, watermarks(l, freeNow, low, low.Plus(slack)))
	}
	if incoming == evict.NoStore {
		return
	}
	low := wanted.atLeast(l.slack)
	short := watermarks(l, freeForOwnedNow, low, low.Plus(l.slack))
	if incoming <= evict.Recent {
		r.evictUntil(ctx, &r.owned, max(evict.Idle, incoming), short)
		return
	}
	r.evictUntil(ctx, &r.owned, evict.Idle, short)

	// Mounted data gives way to a higher class only when the space has run out.
	isFull := func() bool { return !r.d.space.read().freeForOwned.fits(wanted) }
	if !r.owned.has(incoming-1) || !isFull() {
		return
	}
	r.refreshVictims(ctx)
	r.evictUntil(ctx, &r.owned, evict.Idle, short)
	if isFull() {
		r.evictUntil(ctx, &r.owned, incoming-1, short)
	}
}

// enforceLimits shrinks the cache after something else has taken its space: charged files, another program or a smaller
// size. Data of mounted datasets is evicted once half of the relay reserve is lost. If usage exceeds the tolerance too,
// open objects are evicted next, and then pinned data.
func (r *reclaimer) enforceLimits(ctx context.Context) {
	start := time.Now()
	l := r.d.space.read()
	margin := l.relayReserve.divide(2).atLeast(Amount{Bytes: minMarginBlocks * r.d.cfg.Geometry.BlockBytes})
	lowest := Amount{}.Minus(margin)
	if !l.overLimit {
		r.overLimitAt = time.Time{}
		r.pinnedPrefixes = 0
		if belowOwnedLimit(l).Covers(lowest) || start.Before(r.enforceAfter) {
			return
		}
	}
	if !l.cached.total.positive() || start.Sub(r.overLimitAt) < pinGrace {
		return
	}
	r.refreshVictims(ctx)
	removals := r.d.removals()
	excess := func(l levels) Amount { return Amount{}.Minus(l.free) }
	r.evictUntil(ctx, &r.copies, evict.Copy, excess)
	l = r.d.space.read()
	forReserve := watermarks(l, belowOwnedLimit, lowest, l.slack)
	short := forReserve
	if l.overLimit && !r.mayFreeMore(removals) { // copies that are in use may fill more than the reserve
		short = func(l levels) Amount { return forReserve(l).atLeast(excess(l)) }
	}
	if r.evictUntil(ctx, &r.owned, evict.Protected, short) || r.mayFreeMore(removals) {
		return
	}
	r.enforceAfter = time.Now().Add(max(minWalkBackoff, walkBackoffFactor*time.Since(start)))
	withinLimits := func() bool { return !excess(r.d.space.read()).positive() }
	if !r.d.space.read().overLimit || r.d.shrinkOpenObjects(ctx, Amount{}, withinLimits) {
		return
	}
	if r.mayHaveUnpinned() {
		r.wake()
		return
	}
	if !r.overLimitAt.IsZero() && r.d.space.read().overLimit {
		before := r.d.stats.EvictedPinnedBytes.Load()
		r.evictUntil(ctx, &r.owned, evict.Pinned, excess)
		if bytes := r.d.stats.EvictedPinnedBytes.Load() - before; bytes > 0 {
			r.d.log.Warn("evicted pinned data to keep the cache's size and --min-free; free space on this disk",
				"bytes", bytes)
		}
	}
	if !r.mayFreeMore(removals) {
		r.overLimitAt = time.Now()
	}
}

// evictUntil evicts victims of classes up to upTo, and reports whether that ended the shortage. It
// takes at most one sample.
func (r *reclaimer) evictUntil(ctx context.Context, v *victims, upTo evict.Class, short shortage) bool {
	l := r.d.space.read()
	searched := false
	for need := short(l); need.positive(); need = need.atMost(short(l)) {
		if !r.victimsCurrent.Swap(true) {
			r.copies = victims{}
			r.owned = victims{}
		}
		if !v.has(upTo) && !(searched && r.sampled) {
			r.refill(ctx, v)
			searched = true
		}
		if !v.has(upTo) || ctx.Err() != nil {
			return false
		}
		size := 1
		if r.sampled {
			size = batchFiles
		}
		for _, freed := range r.evictAll(v.take(size, upTo, need), l.overLimit || r.urgent.Load()) {
			switch {
			case freed < 0:
				r.fresh = false
			case freed > 0:
				v.walkAfter = time.Time{}
				need = need.Minus(Amount{freed, 1}) // statfs may report it late
			}
		}
		l = r.d.space.read()
	}
	return true
}

// evictAll returns the result of [reclaimer.evict] for each victim that it tries, or 0 after an error.
func (r *reclaimer) evictAll(batch []evict.Candidate, urgent bool) []int64 {
	if !r.victimsCurrent.Load() { // the policy has changed during the search
		batch = slices.DeleteFunc(batch, r.isNewlyPinned)
	}
	return mapConcurrently(batch, func(c evict.Candidate) int64 {
		if urgent {
			c.LastUse = math.MaxInt64 // sparing it for a recent use would cost data of a higher class
		}
		freed, err := r.evict(c)
		if err != nil {
			r.d.log.Error("evict", "object", c.ID, "error", err)
			return 0
		}
		return freed
	})
}

func (r *reclaimer) isNewlyPinned(c evict.Candidate) bool {
	obj, err := r.d.store.identity(c.ID)
	if err != nil || c.Class == evict.Pinned || r.d.cfg.Policy == nil {
		return false
	}
	class, _ := r.d.cfg.Policy.Classify(obj, c.ID)
	return class == evict.Pinned
}

// refill searches for more victims for v. It backs off between fruitless searches.
func (r *reclaimer) refill(ctx context.Context, v *victims) {
	start := time.Now()
	onlyHigher := r.fresh && len(v.list) > 0
	if !onlyHigher && !start.Before(v.walkAfter) {
		r.findVictims(ctx)
		v.walkAfter = time.Now().Add(max(minWalkBackoff, walkBackoffFactor*time.Since(start)))
	}
}

// refreshVictims refills the eviction queues, unless this round already has. Call it before evicting data of mounted
// datasets, because old queues may lack victims of lower classes.
func (r *reclaimer) refreshVictims(ctx context.Context) {
	if !r.fresh {
		r.findVictims(ctx)
	}
}

// walkInBackground advances the current walk, if one is due. After a policy change, a walk is due in order to recount
// pinned data. It is skipped if nothing is pinned and charged and passthrough files take little space.
func (r *reclaimer) walkInBackground(ctx context.Context) {
	l := r.d.space.read()
	matters := !l.relayReserve.Covers(l.charged.Plus(l.lent.total)) || l.pinned.positive()
	start := time.Now()
	if r.walksDue == 0 {
		if !matters || start.Before(r.pinWalkAfter) || r.pinsCurrent.Swap(true) {
			return
		}
		r.pinWalkAfter = start
		r.walksDue = 1
		if r.d.space.walk != nil { // began under the previous policy
			r.walksDue++
		}
	}
	r.findVictims(ctx)
	r.pinWalkAfter = r.pinWalkAfter.Add(walkBackoffFactor * time.Since(start))
	if r.walksDue > 0 {
		r.wake()
	}
}

// count measures usage after an unclean stop that left no totals, and reports whether usage is known. It
// backs off after a failure.
func (r *reclaimer) count(ctx context.Context) bool {
	if r.d.space.read().counted {
		return true
	}
	start := time.Now()
	if start.Before(r.countAfter) {
		return false
	}
	if err := r.recount(ctx); err != nil {
		if ctx.Err() == nil {
			r.d.log.Error("cannot count cached bytes", "error", err)
		}
		r.countAfter = time.Now().Add(max(countBackoff, walkBackoffFactor*time.Since(start)))
		return false
	}
	r.d.log.Info("recounted cached bytes after an unclean shutdown", "took", time.Since(start))
	return true
}
