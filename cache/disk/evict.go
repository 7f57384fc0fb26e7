package disk

import (
	"context"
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

	victimsCurrent atomic.Bool  // the policy is unchanged since victims were chosen
	demandCurrent  atomic.Bool  // the policy is unchanged since a write last called needSpace
	pinsCurrent    atomic.Bool  // the policy is unchanged since pinned data was counted
	noSpace        atomic.Bool  // an admitted write got ENOSPC or EDQUOT
	emptied        atomic.Bool  // files were removed externally, so usage must be recounted
	repeatedBytes  atomic.Int64 // of the repeated downloads that wanted room since they last evicted an object
	walked         atomic.Int64 // files and subdirectories that searches for victims have examined

	summary atomic.Pointer[[]evict.Candidate] // of the owned candidates, for mayServe; nil if unknown
	stalls  stallLimit

	// Guarded by turn.
	copies, owned  victims
	fresh          bool      // this round chose the victims, and has skipped none
	sampled        bool      // the victims come from only a part of the directory
	yield          int64     // bytes that such a sample should free
	searchAfter    time.Time // see searchIsOld
	pinnedPrefixes int       // subdirectories that were walked in a row, over a limit, without an unpinned victim
	walksDue       int       // walks to finish even if no victims are needed
	overLimitAt    time.Time // when enforceLimits last left the directory over a limit; zero if it is not
	enforceAfter   time.Time // earliest next attempt to restore the relay reserve
	countAfter     time.Time // earliest retry of a failed count
	pinWalkAfter   time.Time // earliest next count of pinned data
	reviewAfter    time.Time // earliest next review of loans

	quotaWalkAfter time.Time // earliest next quota walk; only enforceQuotas uses it

	mu      sync.Mutex
	demand  evict.Demand                // see needSpace
	drops   map[chunk.ObjectID]struct{} // objects to remove once unreferenced
	unlinks map[chunk.ObjectID]struct{} // damaged objects that could not be unlinked yet
	full    map[evict.Dataset]int64     // bytes each dataset needs beyond its quota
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

// needSpace tells the next round of maintenance what it may evict ahead of further writes. A change of the policy
// suspends that until the next write, or the round could evict the data of a warm-up that has just ended.
func (r *reclaimer) needSpace(d evict.Demand) {
	r.demandCurrent.Store(true)
	r.addDemand(d)
}

func (r *reclaimer) addDemand(d evict.Demand) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.demand.UpTo = max(r.demand.UpTo, d.UpTo)
	r.demand.Expiry = max(r.demand.Expiry, d.Expiry)
}

// needSpaceFor is needSpace for a block of which only the class is known. Expired data does not give way to it.
func (r *reclaimer) needSpaceFor(class evict.Class) {
	r.needSpace(evict.NewDemand(class, evict.Arrival{}, 0, evict.Past{}))
}

// takeDemand returns and clears what needSpace has recorded.
func (r *reclaimer) takeDemand() evict.Demand {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := r.demand
	r.demand = evict.Demand{}
	return d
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
	demand := r.takeDemand()
	before := r.d.removals()
	r.reclaim(ctx, request{Demand: demand, wanted: oneBlock, ahead: true})
	r.enforceLimits(ctx)
	if r.mayFreeMore(before) {
		r.addDemand(demand)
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

// belowOwnedLimit leaves out the copies that are being written. Until they are published, a partly owned file counts
// their space as owned.
func belowOwnedLimit(l levels) Amount {
	return l.ownedLimit().Minus(l.cached.owned()).Plus(Amount{Bytes: l.reserved.copies.Bytes})
}

// reclaim makes room for a request. If its demand is zero, only copies are evicted, so a full cache stays full.
func (r *reclaimer) reclaim(ctx context.Context, req request) {
	r.fresh = false
	r.d.space.expire()
	l := r.d.space.read()
	if r.noSpace.Swap(false) { // statfs does not show every limit, such as a user's quota
		batch := func(levels) Amount { return Amount{Bytes: l.slack.Bytes} }
		if !r.evictUntil(ctx, &r.copies, r.upTo(evict.Copy), batch) {
			r.evictUntil(ctx, &r.owned, r.upTo(evict.Recent), batch)
		}
	}
	if req.exact {
		r.evictExactly(ctx, req)
		return
	}
	if copies := l.cached.copies.Minus(l.lent.copies); copies.positive() {
		slack := l.slack
		if copies.Bytes <= l.relayReserve.Bytes { // a full batch could empty the relay reserve
			slack.Bytes = max(r.d.cfg.Geometry.BlockBytes, min(slack.Bytes, l.relayReserve.Bytes/4))
		}
		low := req.wanted.atLeast(slack)
		r.evictUntil(ctx, &r.copies, r.upTo(evict.Copy), watermarks(l, freeNow, low, low.Plus(slack)))
	}
	if req.UpTo != evict.NoStore {
		r.evictBatch(ctx, req, l)
	}
}

// evictExactly evicts no more than req needs.
func (r *reclaimer) evictExactly(ctx context.Context, req request) {
	short := func(l levels) Amount {
		need := req.wanted.Minus(req.room(l))
		if req.wanted.Inodes == 0 {
			need.Inodes = 0
		}
		return need
	}
	if short(r.d.space.read()).positive() && r.searchIsOld() {
		r.findVictims(ctx) // less valuable data may have been stored or closed since
	}
	if r.evictUntil(ctx, &r.owned, req, short) {
		req.besideCopies = true // now short measures the space that is really free
		r.evictUntil(ctx, &r.copies, request{UpTo: evict.Copy, exact: true}, short)
	}
}

// evictBatch evicts owned data for req, and a batch ahead of further writes. l is the state before this round.
func (r *reclaimer) evictBatch(ctx context.Context, req request, l levels) {
	slack := l.slack
	if req.UpTo <= evict.Recent && r.mayHaveExpired(req.Expiry) {
		slack = slack.divide(expiredSlackShare)
	}
	low := req.wanted.atLeast(slack)
	short := watermarks(l, freeForOwnedNow, low, low.Plus(slack))
	unused := req
	unused.UpTo = min(req.UpTo, evict.Idle)
	r.evictUntil(ctx, &r.owned, unused, short)

	// Data that is in use gives way only when the space has run out.
	isFull := func() bool { return !r.d.space.read().freeForOwned.fits(req.wanted) }
	if req.UpTo <= evict.Idle || !isFull() {
		return
	}
	if plan, usedUp := r.plan(&r.owned, req); len(plan) == 0 && !(usedUp && r.owned.productive) {
		return
	}
	r.refreshVictims(ctx)
	r.evictUntil(ctx, &r.owned, unused, short)
	if isFull() {
		r.evictUntil(ctx, &r.owned, req, short)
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
	r.evictUntil(ctx, &r.copies, r.upTo(evict.Copy), excess)
	l = r.d.space.read()
	forReserve := watermarks(l, belowOwnedLimit, lowest, l.slack)
	short := forReserve
	if l.overLimit && !r.mayFreeMore(removals) { // copies that are in use may fill more than the reserve
		short = func(l levels) Amount { return forReserve(l).atLeast(excess(l)) }
	}
	if r.evictUntil(ctx, &r.owned, r.upTo(evict.Reserved), short) || r.mayFreeMore(removals) {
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
		r.evictUntil(ctx, &r.owned, r.upTo(evict.Pinned), excess)
		if bytes := r.d.stats.EvictedPinnedBytes.Load() - before; bytes > 0 {
			r.d.log.Warn("evicted pinned data to keep the cache's size and --min-free; free space on this disk",
				"bytes", bytes)
		}
	}
	if !r.mayFreeMore(removals) {
		r.overLimitAt = time.Now()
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
