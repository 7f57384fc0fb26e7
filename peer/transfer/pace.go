package transfer

import (
	"sync"
	"time"
)

// Bounds of [pace].
const (
	// paceEvery is how often the rates are looked at: those since the look before the last, since a second is
	// what a few blocks need.
	paceEvery = 500 * time.Millisecond
	// paceFull is the part of what comes to this node from which on what leaves tells that its link is the limit, and
	// paceSlow the part of it that a member takes which is the limit itself.
	paceFull, paceSlow = 0.75, 0.4
	// paceAlone is the part of what leaves that goes to a member to which nearly all goes.
	paceAlone = 0.75
	// paceBusy is the part of the time in which a slow taker keeps this node waiting.
	paceBusy = 0.9
	// paceTimes is how often in a row that has to be so, and paceTimesFull where others take the rest: TCP shares a full link
	// unevenly for a while.
	paceTimes, paceTimesFull = 2, 3
	// paceTell is how often a member is told that it is slow.
	paceTell = time.Second
	// maxTakers bounds how many are remembered.
	maxTakers = 1024
)

// pace finds those among the members that this node sends to that seem to take less than it could
// send: writes to them wait all the time, and yet they take much less than comes to this node, and others do not take
// the rest; or these do, and each of their streams has much more than each of the slow one's. Who forwards what it receives would make all
// behind it as slow. What comes now tells what this node's link
// can do: what left at other times does not, as the link may have become slow since. Whether the member's link
// is slow, or full of what others send, only the member itself can tell.
// Safe for concurrent use.
type pace struct {
	moved func() int64 // bytes that have come to this node, ever

	mu     sync.Mutex
	sent   int64   // bytes that have left, ever
	last   [2]look // the later one first
	in     float64 // bytes a second that came of late
	out    float64 // bytes a second that left of late
	takers map[string]*taker
}

// look is a moment and what had left and come by then.
type look struct {
	at         time.Time
	sent, came int64
}

// taker is a member that this node sends to, or sent to lately.
type taker struct {
	writers int              // under way
	since   time.Time        // of the last change of writers, or look
	waited  [2]time.Duration // with a writer, since the last look, and between it and the one before
	writing [2]time.Duration // of all writers together, likewise
	took    [2]int64         // bytes, likewise
	rate    float64          // bytes a second, at the last look
	could   [2]float64       // bytes a second that it could take then, and at the look before
	full    bool             // others took the rest
	times   int              // in a row that it was found slow
	told    time.Time        // that it is
}

func newPace(moved func() int64) *pace {
	return &pace{moved: moved, takers: make(map[string]*taker)}
}

// begin notes that a write to a member begins.
func (p *pace) begin(member string, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.takers[member]
	if t == nil {
		if len(p.takers) >= maxTakers {
			return
		}
		t = &taker{}
		p.takers[member] = t
	}
	t.pass(now)
	t.writers++
}

// pass counts the time up to now.
func (t *taker) pass(now time.Time) {
	if t.writers > 0 {
		t.waited[0] += now.Sub(t.since)
		t.writing[0] += time.Duration(t.writers) * now.Sub(t.since)
	}
	t.since = now
}

// perStream is how many bytes a second one stream to the member took since the look before the last.
func (t *taker) perStream() float64 {
	return float64(t.took[0]+t.took[1]) / (t.writing[0] + t.writing[1]).Seconds()
}

// end notes that a write to a member has ended, by which n bytes have left. When the member is
// slow, and is to be told, it returns how many bytes a second it could be sent, else 0, and how many leave if nearly all of these go to that
// member, -1 if others take the rest of what can leave, else 0.
func (p *pace) end(member string, n int64, now time.Time) (could, alone float64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sent += n
	t := p.takers[member]
	if t != nil && t.writers > 0 {
		t.took[0] += n
		t.pass(now)
		t.writers--
	}
	p.look(now)
	if t == nil || t.times < paceTimes || t.full && t.times < paceTimesFull || now.Sub(t.told) < paceTell {
		return 0, 0
	}
	t.told = now
	could = max(t.could[0], t.could[1]) // less comes to this node as soon as it stands behind the slow one for other chunks
	switch {
	case t.full:
		return could, -1
	case t.rate < paceAlone*p.out:
		return could, 0
	}
	return could, p.out
}

// look compares what has left of late with what came. The caller holds mu.
func (p *pace) look(now time.Time) {
	if now.Sub(p.last[0].at) < paceEvery {
		return
	}
	l, from := look{at: now, sent: p.sent, came: p.moved()}, p.last[1]
	past := now.Sub(from.at)
	known := !from.at.IsZero() && past < 5*paceEvery // else nothing left meanwhile, or little
	p.last = [2]look{l, p.last[0]}
	p.out = float64(l.sent-from.sent) / past.Seconds()
	p.in = float64(l.came-from.came) / past.Seconds()
	var best, stream float64 // of whoever takes the most
	for _, t := range p.takers {
		t.pass(now)
		t.rate = float64(t.took[0]+t.took[1]) / past.Seconds()
		if t.isBusy(past) && t.rate > best {
			best, stream = t.rate, t.perStream()
		}
	}
	for member, t := range p.takers {
		t.full = p.out >= paceFull*p.in
		could, slow := p.in, t.rate < paceSlow*p.in
		if t.full {
			could = best
			slow = t.rate < paceSlow*best && t.perStream() < paceSlow*stream
		}
		if known && slow && t.isBusy(past) {
			t.times, t.could = t.times+1, [2]float64{could, t.could[0]}
		} else {
			t.times = 0
		}
		waited := t.waited[0] + t.waited[1]
		t.waited, t.writing, t.took = [2]time.Duration{0, t.waited[0]}, [2]time.Duration{0, t.writing[0]}, [2]int64{0, t.took[0]}
		if waited == 0 {
			delete(p.takers, member)
		}
	}
}

// isBusy reports whether writes to the member waited nearly all of the time since the look before the last.
func (t *taker) isBusy(past time.Duration) bool {
	return (t.waited[0] + t.waited[1]).Seconds() >= paceBusy*past.Seconds()
}
