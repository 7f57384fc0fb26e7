package broadcast_test

import (
	"slices"
	"time"
)

// die stops a node.
func (r *run) die(i int32) {
	r.links[i].dead = true
	for c, have := range r.have {
		if have != nil && have[i] != whole {
			r.close(int32(c))
		}
	}
	for f := range r.flows {
		x, e := &r.flows[f], &r.errands[f]
		if r.have[e.chunk] == nil || r.have[e.chunk][x.to] != int32(f)+1 || x.over {
			continue // free
		}
		switch i {
		case x.to:
			x.over = true
			if e.started {
				r.connect(int32(f), -1)
			}
		case x.from:
			r.broke(int32(f), r.cfg.Detect.Nanoseconds())
		}
	}
}

// takeOver has a node that is asked in the place of a tracker which stopped fetch the chunk anew, if it receives it where that one had
// sent it: as in the product, nobody is let wait for such a stream. There it goes on beside the new one; here it ends.
func (r *run) takeOver(i, c int32) {
	f := r.at(c, i) - 1
	if f < 0 || r.flows[f].from == none {
		return
	}
	if e := &r.errands[f]; e.tracker != none && r.known(e.tracker) && !r.dead(r.flows[f].from) {
		e.tracker, e.past = none, false
		r.broke(f, 0)
	}
}

// maxCircles is how many times nodes may wait for each other before a run is given up.
const maxCircles = 1000

// stall is how long the product waits at most, on links like these, for somebody who waits himself before it asks anew.
const stall = 500 * time.Millisecond

// part has all who wait for each other ask anew when they have found out, of whom the ring names by then.
func (r *run) part(f int32) {
	if r.result.Circles++; r.result.Circles > maxCircles {
		panic("nodes wait for each other again and again")
	}
	for first := f; ; {
		up := r.flows[f].up
		r.errands[f].tracker, r.errands[f].past = none, false
		r.broke(f, stall.Nanoseconds())
		if f = up; f == first {
			return
		}
	}
}

// unlink takes a flow from those that wait for what another one brings.
func (r *run) unlink(f int32) {
	x := &r.flows[f]
	if x.up == none {
		return
	}
	at := &r.flows[x.up].child
	for *at != f {
		at = &r.flows[*at].sibling
	}
	*at, x.up, x.sibling = x.sibling, none, none
}

// waits reports whether what a flow brings comes by another one, however far up.
func (r *run) waits(f, by int32) bool {
	for ; f != none; f = r.flows[f].up {
		if f == by {
			return true
		}
	}
	return false
}

// broke has a flow ask anew after a time, when its source is known to have stopped. What came is kept.
func (r *run) broke(f int32, after int64) {
	x := &r.flows[f]
	if r.errands[f].started {
		r.connect(f, -1)
	}
	if x.from != r.origin && r.dead(x.from) {
		id := r.nodes[x.from].id
		if n := &r.nodes[x.to]; n.near == x.from {
			n.near = none
		}
		if !slices.Contains(r.failed[f], id) {
			r.failed[f] = append(r.failed[f], id)
		}
	}
	r.unlink(f)
	x.from, x.sent, x.queued = none, x.came, false
	x.epoch++
	r.agenda.add(event{at: r.now + after, id: f, what: evAgain})
}
