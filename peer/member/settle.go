package member

import (
	"math/bits"
	"slices"
	"time"
)

const (
	// MaxSettleTime bounds the wait for [Group.Settled], from the first contact with a seed.
	MaxSettleTime = 30 * time.Second
	// quietPerDoubling is how long news takes to reach twice as many members: a gossip round of
	// 200 ms, with a margin for lost packets and busy nodes.
	quietPerDoubling = 500 * time.Millisecond
	// A set counts as settled although 1/toleratedDivisor of it is new, because a large cluster always has some
	// changes.
	toleratedDivisor = 50
	// secondRoundTime is the time after the first contact by which a node has retried the seeds that did not respond.
	secondRoundTime = seedSettle*3/2 + quietPerDoubling
)

// SettledAt estimates when all members know a set that spreads by gossip, provided that nothing more is added. arrivals
// holds the time at which each element became known here, and is reordered. The result is the latest arrival, ignoring
// the newest 2%, plus the time that gossip takes to reach size members. It is the zero time for an empty set.
func SettledAt(arrivals []time.Time, size int) time.Time {
	if len(arrivals) == 0 {
		return time.Time{}
	}
	slices.SortFunc(arrivals, func(a, b time.Time) int { return b.Compare(a) })
	quiet := quietPerDoubling * time.Duration(bits.Len(uint(size)))
	return arrivals[len(arrivals)/toleratedDivisor].Add(quiet)
}

// Settled returns a channel that is closed once OnChange has received a member list that others are
// likely to share; see [SettledAt]. A node that is alone or joins a stable cluster settles at its first
// call of OnChange. In a cluster that keeps growing, it gives up after [MaxSettleTime].
func (g *Group) Settled() <-chan struct{} { return g.settled }

// isSettled reports whether the members known at time now are settled. contact is the end of the first
// attempt to join.
func (g *Group) isSettled(contact, now time.Time) bool {
	arrivals := g.view.arrivals(contact)
	seeds := int(g.seedCount.Load())
	at := SettledAt(arrivals, 1+max(len(arrivals), seeds)) // seeds that are not members yet may be starting
	isNew := contact.Sub(at) < secondRoundTime
	if isNew && len(arrivals) < seeds && now.Sub(contact) < secondRoundTime {
		// The first nodes of a new cluster may be alone or have found only each other, which looks quiet.
		return false
	}
	return now.Sub(contact) >= MaxSettleTime || !now.Before(at)
}

// arrivals returns when each other live member became known. Those that were known at first contact
// count from their start.
func (v *view) arrivals(contact time.Time) []time.Time {
	v.mu.Lock()
	defer v.mu.Unlock()
	var list []time.Time
	for _, e := range v.entries {
		if len(e.live) == 0 || e.holder.name == v.selfName {
			continue
		}
		arrival := e.holder.since
		start := time.Unix(0, int64(e.holder.rec.Start))
		if !arrival.After(contact) && start.Before(arrival) {
			arrival = start
		}
		list = append(list, arrival)
	}
	return list
}
