package broadcast

import (
	"slices"
	"sort"
	"time"
)

// cast is who fills an object now: at most MaxMembers. It lives as long as a chunk of the object is hot.
type cast struct {
	chunks  int // of the object that are remembered
	begun   time.Time
	most    int // of filler.begun
	fetched int // chunks that nobody had when they were asked for
	probeAt int // fetched when the next one is to tell how fast others' links are
	slow    int // members that last said that their links are
	feeds   int // members that last were to receive from this node
	swept   time.Time
	members map[string]*filler
	numbers int // given to members so far
	circle  circle
	// The same by zone and by rack, where these have names.
	zones, racks map[string]circle
}

// filler is a member that fills an object.
type filler struct {
	id, zone, rack string
	last           time.Time // it asked for a chunk of the object
	begun          int       // chunks that it asked for
	asked          int       // the same, and those that it was let off by Plan.level; at most cast.most
	slow           time.Time // it last said that its link is; counted in cast.slow
	from           *filler   // whom it was last to receive from; nil: this node, or nobody that fills the object
	fed            bool      // from is nil, and it is this node; counted in cast.feeds
	newest         uint32    // chunk that it began last: where the rest of older ones comes from does not change from
	late           bool      // it began when the others were well on
	feeds          int       // members whose from it is
	place          uint64
	number         int // of those who ever filled the object
}

// feedsBeside returns how many members are to receive from this one, other than one of them.
func (f *filler) feedsBeside(other *filler) int {
	if other != nil && other.from == f {
		return f.feeds - 1
	}
	return f.feeds
}

// rank is how many of those who fill the object stand between a place in the circle and one behind it.
func (k *cast) rank(from, to uint64) int {
	i, j := k.circle.seat(from), k.circle.seat(to)
	if from <= to {
		return j - i
	}
	return len(k.circle) - i + j
}

// lagPart is the part of the most that one who lags has asked for at most. Who is left shares the uplink of the one before it with
// the next one from then on, at half the rate: that is worse for all than to wait for one that is a little slower, and it would never
// get out of that. In a model of 64 nodes in racks of 16 such a one took 1.7 times as long as the others.
const lagPart = 0.6

// lags reports whether one who fills the object is far behind the one that stands before it in the circle, or the first
// behind any. Who stands behind one that lags is as far behind the others, and not to blame.
func (p *Plan) lags(k *cast, f *filler, now time.Time) bool {
	switch {
	case f == nil || k.most-f.asked < p.cfg.MaxLag:
		return false
	case f.late:
		return true
	case float64(f.asked) > lagPart*float64(k.most):
		return false
	}
	i := k.circle.seat(f.place)
	for range len(k.circle) {
		i = (i + len(k.circle) - 1) % len(k.circle)
		before := k.circle[i].filler
		if p.place-before.place <= p.place-f.place { // it is the first behind this node
			return true
		}
		if !p.isSlow(k, before.id, now) {
			return before.asked-f.asked >= p.cfg.MaxLag
		}
	}
	return true
}

// quietFor is how long a member has not asked for a chunk when it counts as one that has got all: its source has time for others.
const quietFor = 12 * time.Second

// sweep forgets whom those receive from that have got all, once a second.
func (k *cast) sweep(now time.Time) {
	if now.Sub(k.swept) < time.Second {
		return
	}
	k.swept = now
	for _, f := range k.members {
		if now.Sub(f.last) >= quietFor {
			k.feed(f, nil, false)
		}
	}
}

// isLate reports whether a member began to fill the object when the others were well on, and has not caught up.
func (p *Plan) isLate(k *cast, member string) bool {
	f := k.members[member]
	return f != nil && f.late && k.most-f.asked >= p.cfg.MaxLag
}

func (k *cast) add(f *filler) {
	if !f.slow.IsZero() {
		k.slow++
	}
	f.number = k.numbers
	k.numbers++
	k.members[f.id] = f
	k.circle = k.circle.with(f)
	if f.zone != "" {
		k.zones[f.zone] = k.zones[f.zone].with(f)
	}
	if f.rack != "" {
		k.racks[f.rack] = k.racks[f.rack].with(f)
	}
}

func (k *cast) remove(member string) {
	f := k.members[member]
	if f == nil {
		return
	}
	delete(k.members, member)
	k.feed(f, nil, false)
	if !f.slow.IsZero() {
		k.slow--
	}
	k.circle = k.circle.without(f)
	if k.zones[f.zone] = k.zones[f.zone].without(f); len(k.zones[f.zone]) == 0 {
		delete(k.zones, f.zone)
	}
	if k.racks[f.rack] = k.racks[f.rack].without(f); len(k.racks[f.rack]) == 0 {
		delete(k.racks, f.rack)
	}
}

// move notes that a member is elsewhere than it was.
func (k *cast) move(f *filler, zone, rack string) {
	from, fed := f.from, f.fed
	k.remove(f.id)
	f.zone, f.rack = zone, rack
	k.add(f)
	k.feed(f, from, fed)
}

// feed notes whom a member is to receive from: another one, this node, or somebody else.
func (k *cast) feed(f, from *filler, fed bool) {
	switch {
	case f.fed:
		k.feeds--
	case f.from != nil:
		f.from.feeds--
	}
	f.from, f.fed = from, fed
	switch {
	case fed:
		k.feeds++
	case from != nil:
		from.feeds++
	}
}

// circle is members that fill an object, by their places.
type circle []seat

// seat is where one of them is. The places stand together, since they are searched all the time.
type seat struct {
	place  uint64
	filler *filler
}

// seat returns the first of those that are at a place or behind it.
func (c circle) seat(place uint64) int {
	return sort.Search(len(c), func(i int) bool { return c[i].place >= place })
}

func (c circle) with(f *filler) circle {
	return slices.Insert(c, c.seat(f.place), seat{f.place, f})
}

// without takes one out, if it is in.
func (c circle) without(f *filler) circle {
	for i := c.seat(f.place); i < len(c) && c[i].place == f.place; i++ {
		if c[i].filler == f {
			return slices.Delete(c, i, i+1)
		}
	}
	return c
}
