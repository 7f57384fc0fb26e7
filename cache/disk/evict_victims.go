package disk

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
)

// Victims are whole objects. Repeated downloads evict one only if it is at most this many times as large as they are.
const maxVictimRatio = 16

// A request asks the reclaimer for room.
type request struct {
	evict.Demand
	wanted Amount

	exact        bool // a caller waits, and leaves the batch for later writes to the background
	ahead        bool // it is that batch; see reclaimer.needSpace
	besideCopies bool // the space of copies does not count as room
}

// isRepeat reports whether the room is for data that has been downloaded repeatedly.
func (q request) isRepeat() bool { return q.UnreadSince != 0 }

// room returns the space that q could have without evicting owned data.
func (q request) room(l levels) Amount {
	if q.isRepeat() {
		l = l.withoutEarmark()
	}
	if q.besideCopies {
		return freeNow(l).Minus(l.waiting)
	}
	return freeForOwnedNow(l)
}

// upTo returns a request that may evict the given class and lower ones.
func (r *reclaimer) upTo(class evict.Class) request {
	return request{UpTo: class, Expiry: r.d.expiry()}
}

// victims holds the candidates of the latest search.
type victims struct {
	list       []evict.Candidate
	productive bool      // one of them has been evicted
	walkAfter  time.Time // earliest time at which the background repeats a fruitless search
}

// situation returns the state of the directory for [evict.Demand.Plan], without that of the sample.
func (l levels) situation() evict.Situation {
	saves := l.cached.unreadSaveBytes + l.charged.Bytes + l.waiting.Bytes
	return evict.Situation{ExcessSaveBytes: saves - (l.capacity.Bytes+l.charged.Bytes)/evict.SavesShare}
}

// plan returns the remaining victims for req, in order. usedUp reports that there were some, and all are gone.
func (r *reclaimer) plan(v *victims, req request) (plan []*evict.Candidate, usedUp bool) {
	l := r.d.space.read()
	s := l.situation()
	s.Sampled = r.sampled
	s.MinBytes = r.yield
	s.Urgent = req.exact || l.overLimit || l.waiting.positive()
	maxBytes := maxVictimRatio * (r.repeatedBytes.Load() + req.wanted.Bytes)
	for _, c := range req.Plan(v.list, s) {
		isTooLarge := req.isRepeat() && c.Class > req.UpTo && c.Bytes > maxBytes
		if c.Taken {
			usedUp = true
		} else if !isTooLarge {
			plan = append(plan, c)
		}
	}
	return plan, usedUp && len(plan) == 0
}

// mayServe reports whether an eviction for demand is worth a try. It needs neither the turn nor the disk.
func (r *reclaimer) mayServe(demand evict.Demand) bool {
	summary := r.summary.Load()
	if summary == nil {
		return true
	}
	return len(demand.Plan(*summary, r.d.space.read().situation())) > 0
}

// mayHaveExpired reports whether the directory may hold mounted data that was last read before expiry.
func (r *reclaimer) mayHaveExpired(expiry int64) bool {
	summary := r.summary.Load()
	if summary == nil {
		return expiry != 0
	}
	return slices.ContainsFunc(*summary, func(c evict.Candidate) bool {
		return c.Class > evict.Idle && !evict.InUse(c.Class, c.LastUse, expiry)
	})
}

// evictUntil evicts the victims that req allows, and reports whether that ended the shortage. It takes at most one
// sample.
func (r *reclaimer) evictUntil(ctx context.Context, v *victims, req request, short shortage) bool {
	l := r.d.space.read()
	var plan []*evict.Candidate
	searched := false
	for need := short(l); need.positive(); need = need.atMost(short(l)) {
		usedUp := false
		if !r.victimsCurrent.Load() {
			plan = nil
		} else if len(plan) == 0 {
			plan, usedUp = r.plan(v, req)
		}
		if len(plan) == 0 && !(searched && r.sampled) && r.shouldSearch(v, req, usedUp) {
			plan = r.search(ctx, v, req)
			searched = true
		}
		suspended := req.ahead && !r.demandCurrent.Load()
		if len(plan) == 0 || suspended || ctx.Err() != nil {
			return false
		}
		batch := r.take(plan, need)
		plan = plan[len(batch):]
		for i, freed := range r.evictAll(batch, l.overLimit || r.urgent.Load()) {
			if freed < 0 {
				r.fresh = false
			}
			if freed <= 0 {
				continue
			}
			v.productive = true
			need = need.Minus(Amount{freed, 1}) // statfs may report it late
			if req.isRepeat() && batch[i].Class > req.UpTo {
				r.repeatedBytes.Store(0)
				r.d.space.earmarkFreeSpace()
			}
		}
		l = r.d.space.read()
	}
	return true
}

// shouldSearch reports whether to look for more victims, after v has none left for req.
func (r *reclaimer) shouldSearch(v *victims, req request, usedUp bool) bool {
	switch {
	case !r.victimsCurrent.Load():
		return true
	case usedUp && v.productive:
		return r.sampled || !r.fresh
	case r.fresh && len(v.list) > 0:
		return false // this round has just seen that the other data is too valuable
	case req.exact:
		return !r.fresh && r.searchIsOld()
	}
	return !time.Now().Before(v.walkAfter)
}

// searchIsOld reports whether so much time has passed since the latest search that another costs little.
func (r *reclaimer) searchIsOld() bool { return !time.Now().Before(r.searchAfter) }

// search finds new candidates, and returns the victims for req.
func (r *reclaimer) search(ctx context.Context, v *victims, req request) []*evict.Candidate {
	r.findVictims(ctx)
	v.walkAfter = time.Now().Add(max(minWalkBackoff, time.Until(r.searchAfter)))
	plan, _ := r.plan(v, req)
	return plan
}

// take returns the next batch of a plan, with no more victims than could free need.
func (r *reclaimer) take(plan []*evict.Candidate, need Amount) (batch []evict.Candidate) {
	limit := 1
	if r.sampled {
		limit = min(batchFiles, len(plan))
	}
	for _, c := range plan[:limit] {
		if !need.positive() {
			break
		}
		c.Taken = true
		batch = append(batch, *c)
		need = need.Minus(Amount{c.Bytes, newObjectInodes})
	}
	return batch
}

// evictAll returns the result of [reclaimer.evict] for each victim, or 0 after an error.
func (r *reclaimer) evictAll(batch []evict.Candidate, urgent bool) []int64 {
	policyChanged := !r.victimsCurrent.Load() // during the search
	return mapConcurrently(batch, func(c evict.Candidate) int64 {
		if policyChanged && r.hasGainedProtection(c) {
			return -1
		}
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

// hasGainedProtection reports whether c has been pinned or reserved since it was chosen.
func (r *reclaimer) hasGainedProtection(c evict.Candidate) bool {
	files, err := r.d.store.describe(c.ID)
	if err != nil || r.d.cfg.Policy == nil {
		return false
	}
	class, _ := r.d.cfg.Policy.ClassifyStored(files.object, c.ID, c.LastUse)
	return class >= evict.Reserved && class > c.Class
}
