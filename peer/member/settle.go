package member

import (
	"context"
	"math/bits"
	"slices"
	"time"
)

const (
	// MaxSettleTime is the longest wait for [Group.Settled], measured from the end of the first attempt to join.
	MaxSettleTime = 30 * time.Second
	// quietPerDoubling is how long news takes to reach twice as many members: a gossip round of
	// 200 ms, with a margin for lost packets and busy nodes.
	quietPerDoubling = 500 * time.Millisecond
	// A set counts as settled even if 1/toleratedDivisor of it is new, because a large cluster always has some changes.
	toleratedDivisor = 50
	// secondRoundTime is the time after the first contact by which a node has retried the seeds that did not respond.
	secondRoundTime = seedSettle*3/2 + quietPerDoubling
)

// SettledAt estimates when all members will agree on a set that is spread by gossip, such as the member list. It
// assumes that the set has stopped growing. arrivals holds the time at which this node learned of each element, and is
// sorted in place by the call. size is the number of members that the gossip must reach.
//
// SettledAt ignores the newest 2% of the arrivals, takes the latest of the rest, and adds the time that gossip needs.
// It returns the zero time if arrivals is empty.
func SettledAt(arrivals []time.Time, size int) time.Time {
	if len(arrivals) == 0 {
		return time.Time{}
	}
	slices.SortFunc(arrivals, func(a, b time.Time) int { return b.Compare(a) })
	quiet := quietPerDoubling * time.Duration(bits.Len(uint(size)))
	return arrivals[len(arrivals)/toleratedDivisor].Add(quiet)
}

// Settled returns a channel that is closed once the members probably agree on the member list, and OnChange has
// received that list; see [SettledAt]. If the node is alone or joins a stable cluster, this happens at the first call
// of OnChange. If the cluster keeps growing, the channel is closed after [MaxSettleTime] anyway.
func (g *Group) Settled() <-chan struct{} { return g.settled }

// CatchUp waits until OnChange has received the members that are known now, or until ctx ends. It returns at once if
// the group has settled, or has not yet tried to join.
//
// Nodes that start together settle at different times, so a busy one can get requests while its ring still has only
// the first few members. It would then send them to the wrong owners, which would download the data again.
func (g *Group) CatchUp(ctx context.Context) {
	select {
	case <-g.settled:
		return
	default:
	}
	applied := g.nextApplied.Load()
	if applied == nil {
		return
	}
	select {
	case g.endBatch <- struct{}{}:
	default:
	}
	select {
	case <-*applied:
	case <-g.settled:
	case <-ctx.Done():
	}
}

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

// arrivals returns when this node learned of each other live member. For a member that was already known at time
// contact, it returns the member's start time instead.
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
