package evict

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// SavesShare is the divisor of a cache's size that gives the space in which unread saves are protected. A quarter holds
// the checkpoint from which a job would restart, and leaves most of the cache to the data that it reads.
const SavesShare = 4

// A Cause is the reason why data arrives at its owner.
type Cause uint8

// The causes.
const (
	Read          Cause = iota // a program reads it, or is about to
	Save                       // a program has written it
	WarmUp                     // a user has asked for it
	ForcedWarmUp               // likewise, and it may replace any mounted data
	Move                       // another node hands it over
	Reload                     // it is pinned, and has been lost
	PartialReload              // likewise, but the pins no longer fit, so it replaces only unused data
)

// IsReload reports whether c is [Reload] or [PartialReload].
func (c Cause) IsReload() bool { return c == Reload || c == PartialReload }

// IsBackground reports whether no program or user waits for the data. It is then useless unless it is kept.
func (c Cause) IsBackground() bool { return c == Move || c.IsReload() }

// An Arrival describes data that needs room. The zero value is a read.
type Arrival struct {
	Cause    Cause
	LastRead int64 // of the data of a Move, in Unix nanoseconds
}

// Expiry returns the time, in Unix nanoseconds, since which mounted data must have been read in order to be protected
// now. If protectFor is zero, protection never expires.
func Expiry(now time.Time, protectFor time.Duration) int64 {
	if protectFor <= 0 {
		return 0
	}
	return max(0, now.Add(-protectFor).UnixNano())
}

// InUse reports whether a job or a user still needs data of the given class. expiry is a result of [Expiry].
func InUse(class Class, lastRead, expiry int64) bool {
	return class > Protected || (class > Idle && lastRead >= expiry)
}

// A Demand says which data may be evicted to make room. Its times are Unix nanoseconds, and have no effect if zero.
type Demand struct {
	UpTo Class // data of this class and of lower ones gives way

	Expiry      int64 // mounted data that was last read before this time counts as idle
	SaveExpiry  int64 // likewise, but only for unread saves
	UnreadSince int64 // mounted data that was last read before this time gives way, except for the newest saves
	ForSave     bool  // the oldest unread saves give way if saves exceed their share, and other mounted data if not

	SurplusSince int64 // surplus pinned data that was last read before this time gives way

	OlderThan int64 // owned data that was read at this time or later stays, whatever its class
}

// NewDemand returns what data of the given class may evict. expiry is a result of [Expiry], and past is what the
// [History] knows about the data.
func NewDemand(class Class, a Arrival, expiry int64, past Past) Demand {
	d := Demand{UpTo: class, Expiry: expiry}
	switch {
	case class < Idle:
		return Demand{UpTo: Copy} // owned data may be the zone's only copy
	case a.Cause == PartialReload, a.Cause == Reload && class != Pinned:
		d.UpTo = Idle
		return d
	case class == Pinned:
		d.UpTo = Reserved
		return d
	case class > Recent:
		d.UpTo = Recent // new data is no more likely to be read again than protected data
	}
	switch a.Cause {
	case Read:
		// In an epoch that outlasts the protection, a job's cached data expires before it is read again. The
		// rest of its data must not replace it. A save that nobody has read is no part of such an epoch.
		if past.Known {
			d.Expiry = 0
			d.SaveExpiry = expiry
			d.UnreadSince = past.BeforeLast
			d.SurplusSince = past.Last
		}
	case Save:
		d.ForSave = class >= Protected
	case ForcedWarmUp:
		d.UpTo = Protected
	case Move:
		d.UpTo = Idle
		if !InUse(class, a.LastRead, expiry) {
			d.OlderThan = a.LastRead
		}
	}
	return d
}

// A tier is a candidate's place in the order of eviction for one Demand.
type tier uint8

const (
	tierNoStore tier = iota
	tierStale
	tierCopy
	tierUnused // idle or expired
	tierRecent
	tierOldSave // unread, and beyond the share for saves
	tierUnreadRepeat
	tierProtected
	tierNewSave // unread, and within that share
	tierReserved
	tierPinned
)

var classTiers = [...]tier{
	tierNoStore, tierStale, tierCopy, tierUnused, tierRecent, tierProtected, tierReserved, tierPinned,
}

func (d Demand) tierOf(c *Candidate, savesExceed bool) tier {
	expiry := d.Expiry
	if c.Mark == UnreadSave {
		expiry = max(expiry, d.SaveExpiry)
	}
	switch {
	case c.Class > Idle && !InUse(c.Class, c.LastUse, expiry):
		return tierUnused
	case c.Class != Protected:
		return classTiers[c.Class]
	case c.Mark == UnreadRepeat && d.UnreadSince != 0:
		return tierUnreadRepeat
	case c.Mark != UnreadSave:
		return tierProtected
	case savesExceed:
		return tierOldSave
	}
	return tierNewSave
}

// allows reports whether c, which is in tier t, may be evicted.
func (d Demand) allows(c *Candidate, t tier, s Situation) bool {
	switch {
	case d.OlderThan != 0 && t >= tierUnused && c.LastUse >= d.OlderThan:
		return false
	case c.Class <= d.UpTo, c.Surplus && c.LastUse < d.SurplusSince:
		return true
	case t <= tierUnused:
		return d.UpTo >= Idle
	case t >= tierNewSave:
		return false
	case d.ForSave:
		return t == tierOldSave || s.ExcessSaveBytes <= 0
	}
	return c.LastUse < d.UnreadSince
}

// A Situation is what the choice of victims depends on, apart from the demand and the candidates.
type Situation struct {
	ExcessSaveBytes int64 // by which unread saves and files being saved exceed their share; negative below it

	// If Sampled is set, the candidates are only a part of the cache, and the next sample may have better ones.
	Sampled  bool
	MinBytes int64 // what a sample should yield in any case
	Urgent   bool  // for MinBytes, mounted data is taken even if the sample also has less valuable data
}

// A choice is a candidate that a Demand allows.
type choice struct {
	*Candidate
	tier tier

	// These are set only if the choice is by tenant; see [Demand.Plan].
	tenant string
	held   int64 // by the tenant, once its older candidates are evicted
}

// Plan returns the candidates that should be evicted for d, in order. They must be sorted as by [Selection.Victims].
// The result includes those that are [Candidate.Taken], so that a sample yields the same victims each time.
//
// A demand that may evict any mounted data takes it from the tenant who holds most, until another one does.
func (d Demand) Plan(candidates []Candidate, s Situation) []*Candidate {
	var choices []choice
	excess := s.ExcessSaveBytes
	planned := make(map[string]int64) // by tenant
	for i := range candidates {
		c := &candidates[i]
		t := d.tierOf(c, excess > 0)
		if c.Mark == UnreadSave && !c.Taken {
			excess -= c.Bytes
		}
		if !d.allows(c, t, s) {
			continue
		}
		next := choice{Candidate: c, tier: t}
		if t == tierProtected && d.UpTo >= Protected && c.Holder.Tenant != "" {
			next.tenant = c.Holder.Tenant
			next.held = c.Holder.Bytes - planned[next.tenant]
			planned[next.tenant] += c.Bytes
		}
		choices = append(choices, next)
	}
	slices.SortStableFunc(choices, func(a, b choice) int {
		return cmp.Or(cmp.Compare(a.tier, b.tier), cmp.Compare(b.held, a.held), cmp.Compare(a.usedAt(), b.usedAt()))
	})
	if s.Sampled && len(choices) > 0 {
		choices = shortlist(choices, s)
	}
	plan := make([]*Candidate, len(choices))
	for i, c := range choices {
		plan[i] = c.Candidate
	}
	return plan
}

// shortlist returns the leading choices of a sample that are worth evicting: the older ones of the lowest tier and
// rank, and then more until they reach s.MinBytes.
func shortlist(choices []choice, s Situation) []choice {
	first := choices[0]
	alike := 1
	isAlike := func(c choice) bool { return c.tier == first.tier && c.Rank == first.Rank && c.tenant == first.tenant }
	for alike < len(choices) && isAlike(choices[alike]) {
		alike++
	}
	// If new data has replaced most of the old, the older half by number includes some of the new.
	midTime := first.LastUse/2 + choices[alike-1].LastUse/2 + 1
	needed := s.MinBytes
	for i, c := range choices {
		isOlder := 2*i < alike && c.LastUse <= midTime
		canWaitForBetter := !s.Urgent && c.tier > max(tierUnused, first.tier)
		if (!isOlder && needed <= 0) || canWaitForBetter {
			return choices[:i]
		}
		needed -= c.Bytes
	}
	return choices
}

// Summarize reduces sorted candidates to one for each class and mark: the one at which the oldest reach minBytes. A
// demand that finds no victim in the summary would free little or nothing from all the candidates.
func Summarize(candidates []Candidate, minBytes int64) (summary []Candidate) {
	var bytes [Pinned + 1][NumMarks]int64
	var surplusBytes int64
	for _, c := range candidates {
		sum := &bytes[c.Class][c.Mark]
		if c.Surplus {
			sum = &surplusBytes
		}
		*sum += c.Bytes
		if *sum >= minBytes {
			summary = append(summary, c)
			*sum = math.MinInt64 // no other candidate of this kind follows
		}
	}
	return summary
}
