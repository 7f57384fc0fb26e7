package broadcast

import (
	"slices"
	"sort"
	"time"
)

// maxLook is how many members choose looks at before it takes the next best kind. Nearly always the first
// will do; those that will not have failed lately, lag, or wait for the asker.
const maxLook = 64

// candidate is somebody who may be the asker's source, and what speaks for it.
type candidate struct {
	h      *holder // nil: this node
	room   bool    // below the limit of sends
	inRack bool    // of the asker
	inZone bool
	cost   int // receivers, and what counts like one
	// distance is how far the asker stands behind it in the circle.
	distance uint64
}

// question is a request and what choose needs beside it.
type question struct {
	Request
	now  time.Time
	s    *state
	k    *cast  // of the object
	at   uint64 // place of the asker in the circle
	look int    // members of a line that are looked at
}

// choose returns the best member to name, or nil when that is this node, or nobody.
func (p *Plan) choose(now time.Time, s *state, req Request) *holder {
	p.settle(now, s)
	q := &question{Request: req, now: now, s: s, k: s.cast, at: placeOf(req.Member), look: maxLook}
	best := candidate{room: s.direct < p.cfg.MaxSends, cost: s.given, distance: q.at - p.place,
		inRack: req.Rack != "" && p.cfg.Rack == req.Rack, inZone: req.Zone != "" && p.cfg.Zone == req.Zone}
	if req.Reluctant {
		best.cost += p.cfg.MaxSends
	}
	late := req.Fill && !req.Delegate && p.isLate(q.k, req.Member)
	if req.Fill && !req.Slow && !late && !req.Delegate {
		if h := p.neighbour(q, best); h != nil {
			return h
		}
	}
	if req.Slow || late {
		q.k.sweep(now)
	}
	var c candidate
	switch {
	case req.Slow:
		if c = p.idle(q); req.Fill && (c.h == nil || c.cost > 0) {
			if f := p.idleComer(q); f != nil {
				return p.expect(now, s, req, f)
			}
		}
	case late:
		c = p.spare(q)
		best.cost += q.k.feeds - s.given
	default:
		c = p.member(q)
	}
	if c.h == nil && (!best.room || req.Delegate) {
		q.look = len(s.members) // rather anybody than this node
		c = p.member(q)
	}
	if c.h != nil && (c.before(best) || req.Delegate || req.Slow) {
		best = c
	}
	if !req.Fill || req.Slow || late || req.Delegate && !p.mayCome(q, &best) {
		return best.h // nobody is to wait for whom nobody has told to come
	}
	if c, f := p.comer(q); f != nil && c.before(best) {
		return p.expect(now, s, req, f)
	}
	return best.h
}

// neighbour returns who stands right before the asker in the circle, among those of its rack or zone where these have names, when nobody
// can be a better source: it feeds nobody yet. That is the rule while all goes well, and spares a search. It returns nil when there
// may be a better one.
func (p *Plan) neighbour(q *question, best candidate) *holder {
	circle, g := q.k.circle, &q.s.all
	if q.Rack != "" {
		circle, g = q.k.racks[q.Rack], q.s.racks[q.Rack]
	} else if q.Zone != "" {
		circle, g = q.k.zones[q.Zone], q.s.zones[q.Zone]
	}
	if len(circle) < 2 {
		return nil
	}
	f := circle[(circle.seat(q.at)+len(circle)-1)%len(circle)].filler
	if f.id == q.Member || f.zone != q.Zone || f.rack != q.Rack {
		return nil
	}
	if g != nil && len(g.open) > 0 {
		// One who does not fill the object may have the chunk, and stand between.
		if h := g.open[0].nearest(q.at); h != nil && h.id != f.id && q.at-h.place < q.at-f.place {
			return nil
		}
	}
	if h := q.s.members[f.id]; h != nil {
		c := p.candidate(q, h)
		if h.sorted && c.room && c.cost == 0 && c.before(best) && p.mayServe(q.now, q.s, h, q.Request) && p.isFed(q.s, h, q.Request) {
			return h
		}
		return nil
	}
	c := candidate{h: &expected, room: true, inRack: q.Rack != "", inZone: q.Zone != "", distance: q.at - f.place}
	if c.before(best) && p.comes(q, f) && q.k.rank(p.place, f.place) < p.cfg.MaxChain {
		return p.expect(q.now, q.s, q.Request, f)
	}
	return nil
}

// settle notes who counts as having the chunk by now.
func (p *Plan) settle(now time.Time, s *state) {
	for h := s.unsettled; h != nil && now.Sub(h.since) >= p.cfg.Settle; h = h.newer {
		h.settled = true
		s.unsettled = h.newer
		p.sort(s, h)
	}
}

// member returns the best of the chunk's members.
func (p *Plan) member(q *question) (best candidate) {
	for _, full := range [...]bool{false, true} {
		if q.Rack != "" {
			if g := q.s.racks[q.Rack]; g != nil {
				best = p.within(q, g, full, q.Zone != "")
			}
			if best.h != nil {
				return best
			}
		}
		if q.Zone != "" {
			if g := q.s.zones[q.Zone]; g != nil {
				best = p.within(q, g, full, false)
			}
			if best.h != nil {
				return best
			}
		}
		if best = p.within(q, &q.s.all, full, false); best.h != nil {
			return best
		}
	}
	return best
}

// within returns the best of a group's members. Those that cost less are looked at first, and the nearest
// before the asker first among those that cost the same. mixed says that only some may be in the asker's zone.
func (p *Plan) within(q *question, g *group, full, mixed bool) (best candidate) {
	lines := g.open
	if full {
		lines = g.full
	}
	for cost := range lines {
		if best.h != nil && best.cost < cost && (best.inZone || !mixed) {
			break
		}
		left := q.look
		lines[cost].before(q.at, func(h *holder) bool {
			left--
			c := p.candidate(q, h)
			if c.before(best) || best.h == nil {
				if p.mayServe(q.now, q.s, h, q.Request) && p.isFed(q.s, h, q.Request) {
					best = c
				}
			}
			// Who comes now is farther than this one, and costs no less than the line says.
			found := best.h != nil && best.cost <= cost && best.distance <= c.distance && (best.inZone || !mixed)
			return left > 0 && !found
		})
	}
	return best
}

// spare returns the best source for one who is late: who feeds the fewest of those that fill the object, whatever became of
// this chunk when they received it.
func (p *Plan) spare(q *question) (best candidate) {
	alike := *q
	alike.Fill = false // others that are late are no worse for it
	for _, g := range [...]*group{q.s.racks[q.Rack], q.s.zones[q.Zone], &q.s.all} {
		if g == nil {
			continue
		}
		for cost := range g.open {
			left := q.look
			g.open[cost].before(p.place, func(h *holder) bool { // who is last in the circle comes first
				left--
				c := p.candidate(&alike, h)
				if f := q.k.members[h.id]; f != nil {
					c.cost += f.feedsBeside(q.k.members[q.Member]) - h.cost
				}
				if (best.h == nil || c.before(best)) && p.mayServe(q.now, q.s, h, q.Request) && p.isFed(q.s, h, q.Request) {
					best = c
				}
				return left > 0
			})
		}
		if best.h != nil {
			break
		}
	}
	return best
}

// candidate says what speaks for a member.
func (p *Plan) candidate(q *question, h *holder) candidate {
	c := candidate{h: h, room: !h.full, cost: h.cost, distance: q.at - h.place,
		inRack: h.rack.is(q.Rack), inZone: h.zone.is(q.Zone)}
	switch {
	case p.isSlow(q.k, h.id, q.now):
		c.cost += p.cfg.MaxSends
	case p.isBlamed(h.id, q.now) || q.Fill && p.lags(q.k, q.k.members[h.id], q.now):
		c.cost++
	}
	return c
}

// comer returns the best of those who fill the object and have not asked for the chunk yet.
func (p *Plan) comer(q *question) (candidate, *filler) {
	if len(q.k.members) == 0 {
		return candidate{}, nil
	}
	if q.Rack != "" {
		if c, f := p.comerOf(q, q.k.racks[q.Rack], q.s.racks[q.Rack], q.Zone != ""); f != nil {
			return c, f
		}
	}
	if q.Zone != "" {
		if c, f := p.comerOf(q, q.k.zones[q.Zone], q.s.zones[q.Zone], false); f != nil {
			return c, f
		}
	}
	return p.comerOf(q, q.k.circle, &q.s.all, false)
}

// comerOf looks at some of those who fill the object in the order of the circle, from this node on. g is
// the same ones' group in the chunk, nil for none; mixed is as in within.
func (p *Plan) comerOf(q *question, from circle, g *group, mixed bool) (best candidate, who *filler) {
	n := len(from)
	start := from.seat(p.place)
	skip := 0
	if n > maxLook && g != nil {
		skip = sort.Search(n, func(i int) bool { return from[(start+i)%n].place-p.place >= g.passed })
	}
	all, between := true, q.at-p.place // all before this one are members
	for i := skip; i < min(n, skip+maxLook); i++ {
		f := from[(start+i)%n].filler
		if who != nil && best.distance < between && f.place-p.place > between && (best.inZone || !mixed) {
			return best, who // it stands between this node and the asker: who comes now is farther, and costs no less
		}
		if q.s.includes(f) {
			if all && g != nil {
				g.passed = f.place - p.place + 1
			}
			continue
		}
		all = false
		if !p.comes(q, f) {
			continue
		}
		c := candidate{h: &expected, room: true, distance: q.at - f.place, cost: q.k.rank(p.place, f.place) / p.cfg.MaxChain,
			inRack: q.Rack != "" && f.rack == q.Rack, inZone: q.Zone != "" && f.zone == q.Zone}
		switch {
		case who == nil || c.before(best):
			best, who = c, f
		case c.cost > best.cost && (best.inZone || !mixed):
			return best, who // and so do all behind it
		}
	}
	return best, who
}

// comes reports whether one who fills the object will ask for the chunk soon, other than the asker.
func (p *Plan) comes(q *question, f *filler) bool { return p.askable(q, f) && !p.lags(q.k, f, q.now) }

// askable reports whether one who fills the object, other than the asker, would get the chunk if it were asked for it.
func (p *Plan) askable(q *question, f *filler) bool {
	return f.id != q.Member && f.id != q.Doubted && q.now.Sub(f.last) < p.cfg.FillFor && !p.isSlow(q.k, f.id, q.now) &&
		!p.isBlamed(f.id, q.now) && !slices.Contains(q.Failed, f.id)
}

// expected stands for a member that has not asked for the chunk yet.
var expected holder

// before orders candidates: who has room, same rack, same zone, fewest receivers,
// nearest before the asker in the circle, and the id at last, so that equal states give equal
// decisions. The circle has each node receive from the same one whoever owns a chunk: an
// uplink that feeds one downlink fills it, several that meet at random do not.
func (a candidate) before(b candidate) bool {
	switch {
	case a.room != b.room:
		return a.room
	case !a.room && (a.h == nil) != (b.h == nil):
		return a.h != nil // all are full: rather another
	case a.inRack != b.inRack:
		return a.inRack
	case a.inZone != b.inZone:
		return a.inZone
	case a.cost != b.cost:
		return a.cost < b.cost
	case a.distance != b.distance:
		return a.distance < b.distance
	case a.h == nil || b.h == nil:
		return a.h == nil
	}
	return a.h.id < b.h.id
}

// mayServe reports whether h can be the asker's source at all.
func (p *Plan) mayServe(now time.Time, s *state, h *holder, req Request) bool {
	if h.id == req.Member || h.id == req.Doubted || slices.Contains(req.Failed, h.id) {
		return false
	}
	if !h.done && p.isSlow(s.cast, h.id, now) {
		return false
	}
	if !h.failed.IsZero() && now.Sub(h.failed) < p.cfg.FailedFor {
		return false
	}
	if h.expected && now.Sub(h.since) >= p.cfg.FillFor {
		return false // it did not come
	}
	if req.Span.First < h.span.First || req.Span.End() > h.span.End() {
		return false
	}
	return !p.mayWaitFor(h, req)
}

// mayWaitFor reports whether h, of which this node does not know it, may wait for the asker: it fills the
// object, and the asker represents the rack of both. It asked this node while the rack had no representative, and may have
// turned to him since.
func (p *Plan) mayWaitFor(h *holder, req Request) bool {
	return h.fills && !req.Fill && h.rack.is(req.Rack) && req.Rack != p.cfg.Rack &&
		!h.done && !h.settled
}

// isFed follows the sources of h up to this node, or to one that is done, and reports whether it
// gets there without the asker.
func (p *Plan) isFed(s *state, h *holder, req Request) bool {
	for range len(s.members) + 1 {
		switch {
		case h.done || h.settled:
			return true
		case h.source == nil:
			return h.delegate || h.expected || !req.Delegate // else it waits for this node
		}
		h = h.source
		if h.id == req.Member || h.gone || h.stranger && !h.expected {
			return false // forgotten: and who it waits for with it
		}
	}
	return false
}
