package peer

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Bounds of what is found out about this node's link.
const (
	// slowFor is how long this node counts as slow after a peer last found it so, unless as much comes to it as to others before,
	// and otherFor how long when it brings another object to itself, which may come to all at another rate.
	slowFor, otherFor = 2 * time.Minute, 20 * time.Second
	// slowPart is the part of what another node could send it, or receives, that has to come to this node,
	// from whomever, lest it counts as slow.
	slowPart = 0.5
	// goodPart is the part of it from which on a node is slow no longer.
	goodPart = 0.6
	// A rate is that of the time since a mark of such an age. A shorter time has few blocks in it.
	minSlowPast, maxSlowPast = 800 * time.Millisecond, 2 * time.Second
	// markEvery is how far marks lie apart, and maxMarks how many are kept: more than maxSlowPast.
	markEvery = 200 * time.Millisecond
	maxMarks  = 12
	maxProbes = 64 // objects with a member whose report of a probe is awaited
)

// Bounds of what is found out about who sends slowly: this node, or one that finds this node slow.
const (
	// narrowFor is how long this node counts as one that sends slowly. Nobody waits for what it sends then, and nothing tells when
	// that has changed.
	narrowFor = 2 * time.Minute
	// doubtAfter is how long others have sent to this node before it compares: what was in the way counts for little by then.
	doubtAfter = 3 * time.Second
	// trustAfter is how long it compares: when no more comes from others until then, it is this node that is slow, and whoever found it so
	// may send to it again: often the one who has the most time left.
	trustAfter = doubtAfter + time.Second
	// morePart is how much more has to come to this node from others than when it was found slow, so that whoever found it so is the
	// slow one: another one that receives from the same neighbour leaves this node half of that link. And that has to be
	// enoughPart of what it was found slow beside.
	morePart, enoughPart = 1.6, 0.4
	// foundFor is how long after this node found a member slow that one may say the same of it.
	foundFor = 30 * time.Second
	// minOthers is how many members have to have got as little from this node, one after the other, so that a further one is asked
	// whether as little comes to it from everybody, and minAgreed how often in a row, agreeAfter apart, it has to be so.
	minOthers, minAgreed = 2, 2
	agreeAfter           = 900 * time.Millisecond
	maxFound             = 8 // members found slow that are remembered
	// alikePart is the part of the larger that the smaller of two rates is at least which count as the same.
	alikePart = 0.75
)

// link is what this node knows of its own link: what comes, and whether that is little beside others. Safe for
// concurrent use.
type link struct {
	received func() int64 // bytes that have come to this node, from peers and origins, ever
	sent     func() int64 // bytes that have left it to peers, ever
	slow     atomic.Int64 // until when it counts as slow, Unix nanoseconds
	beside   atomic.Int64 // bytes a second, beside which it was found slow
	narrow   atomic.Int64 // until when it counts as one that sends slowly, likewise

	mu     sync.Mutex
	marks  []mark                    // oldest first; at most maxMarks
	probes map[chunk.ObjectID]string // members that were last sent to the origin for comparison; at most maxProbes
	by     doubt                     // who found this node slow, and of what object
	sends  finding                   // that it sends slowly
	found  []taker                   // those that this node found slow, the last one last; at most maxFound
	// agreed is how often in a row as little came to a further one, and agreedAt when it did last.
	agreed   int
	agreedAt time.Time
}

// finding is what was found out about this node while it filled an object. What that came at says nothing of another one.
type finding struct {
	object chunk.ObjectID
	at     time.Time
}

// isStale reports whether a finding is of another object, and not of just before.
func (f finding) isStale(object chunk.ObjectID, now time.Time) bool {
	return object != f.object && now.Sub(f.at) >= otherFor
}

// doubt is a member that found this node slow. Its own link may be what is slow: then more comes from others.
type doubt struct {
	finding
	member string  // "" after a probe, which compares what comes to both
	bytes  int64   // that had come to this node by then
	rate   float64 // that came to it, in bytes a second
}

// taker is a member that was found slow, and when.
type taker struct {
	member string
	at     time.Time
	rate   float64 // bytes a second that left this node then, if nearly all went to it, else 0
	sent   int64   // bytes that had left this node by then
}

// mark is what had come to this node at some time.
type mark struct {
	at    time.Time
	bytes int64
}

func newLink(received, sent func() int64) *link {
	return &link{received: received, sent: sent, probes: make(map[chunk.ObjectID]string)}
}

// isSlow reports whether this node counts as slow.
func (l *link) isSlow(now time.Time) bool {
	return now.UnixNano() < max(l.slow.Load(), l.narrow.Load())
}

// isNarrow reports whether this node sends slowly, whatever comes to it.
func (l *link) isNarrow(now time.Time) bool { return now.UnixNano() < l.narrow.Load() }

// widens forgets that this node sends slowly when it fills another object than the one of which that was found.
func (l *link) widens(object chunk.ObjectID, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sends.isStale(object, now) {
		l.narrow.Store(0)
	}
}

// narrows notes that this node sends slowly.
func (l *link) narrows(object chunk.ObjectID, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sends = finding{object, now}
}

// doubts notes who found this node slow; "" for a probe.
func (l *link) doubts(member string, object chunk.ObjectID, now time.Time) {
	rate := l.pace(now)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.by = doubt{finding{object, now}, member, l.received(), rate}
}

// doubted returns who found this node slow last, or "".
func (l *link) doubted() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.by.member
}

// recovers reports whether this node, which counts as slow, is so no longer for an object that it fills. When that is since others send
// to it, it returns who found it slow, and how many bytes a second come now: that member is the slow one.
func (l *link) recovers(object chunk.ObjectID, now time.Time) (ok bool, by doubt, rate float64) {
	pace, beside := l.pace(now), float64(l.beside.Load())
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.by.isStale(object, now) {
		return true, doubt{}, 0
	}
	if since := now.Sub(l.by.at); l.by.member != "" {
		if since < doubtAfter {
			return false, doubt{}, 0
		}
		if l.exceeds(since) {
			rate = float64(l.received()-l.by.bytes) / since.Seconds()
			by, l.by = l.by, doubt{}
			return true, by, rate
		}
	}
	// What it was found slow beside may have been little itself, while a broadcast begins.
	return pace > max(morePart*l.by.rate, goodPart*beside), doubt{}, 0
}

// trusts reports whether this node has compared for long enough what comes from others than the member which found it slow, and that
// is no more. That member is not doubted any more, and the object may come from it again.
func (l *link) trusts(now time.Time) (object chunk.ObjectID, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	since := now.Sub(l.by.at)
	if l.by.member == "" || since < trustAfter || l.exceeds(since) {
		return object, false
	}
	l.by.member = ""
	return l.by.object, now.UnixNano() < l.slow.Load()
}

// exceeds reports whether clearly more has come to this node since a member found it slow. Callers hold mu.
func (l *link) exceeds(since time.Duration) bool {
	return float64(l.received()-l.by.bytes)/since.Seconds() > max(morePart*l.by.rate, enoughPart*float64(l.beside.Load()))
}

// finds notes that this node found a member slow, and how many bytes a second leave to it alone, 0 if they go to others too. It reports
// whether it may rather be this node: as little left it to minOthers others just before.
func (l *link) finds(member string, alone float64, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.found = slices.DeleteFunc(l.found, func(t taker) bool { return t.member == member || now.Sub(t.at) >= foundFor })
	others := 0
	for _, t := range l.found {
		if alone > 0 && min(alone, t.rate) > alikePart*max(alone, t.rate) {
			others++
		}
	}
	if len(l.found) == maxFound {
		l.found = l.found[1:]
	}
	l.found = append(l.found, taker{member, now, alone, l.sent()})
	return others >= minOthers
}

// agrees notes whether as little comes to a further member as leaves this node to it, and reports whether that was so often enough.
func (l *link) agrees(yes bool, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case !yes:
		l.agreed = 0
	case now.Sub(l.agreedAt) >= agreeAfter:
		l.agreed++
		l.agreedAt = now
	}
	return l.agreed >= minAgreed
}

// sendsLittleSince reports whether this node found a member slow of late, and sends no more since that one went elsewhere: then it may say
// the same of this node.
func (l *link) sendsLittleSince(member string, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.found, func(t taker) bool { return t.member == member })
	if i < 0 || now.Sub(l.found[i].at) >= foundFor {
		return false
	}
	t := l.found[i]
	return t.rate == 0 || float64(l.sent()-t.sent) <= morePart*t.rate*now.Sub(t.at).Seconds()
}

// watch makes marks until ctx ends.
func (l *link) watch(ctx context.Context) error {
	tick := time.NewTicker(markEvery)
	defer tick.Stop()
	for {
		select {
		case now := <-tick.C:
			l.mu.Lock()
			if len(l.marks) == maxMarks {
				l.marks = append(l.marks[:0], l.marks[1:]...)
			}
			l.marks = append(l.marks, mark{now, l.received()})
			l.mu.Unlock()
		case <-ctx.Done():
			return nil
		}
	}
}

// pace returns how many bytes a second have come to this node in the last second, 0 when it does not know.
func (l *link) pace(now time.Time) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range slices.Backward(l.marks) {
		if past := now.Sub(m.at); past > maxSlowPast {
			break
		} else if past >= minSlowPast {
			return float64(l.received()-m.bytes) / past.Seconds()
		}
	}
	return 0
}

// takesLess reports whether little comes to this node, compared with a rate.
func (l *link) takesLess(now time.Time, rate float64) bool {
	came := l.pace(now)
	return came > 0 && came < slowPart*rate
}

// probe notes that a member was sent to the origin for comparison.
func (l *link) probe(object chunk.ObjectID, member string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.probes) >= maxProbes {
		clear(l.probes) // reports that come are believed for a shorter time
	}
	l.probes[object] = member
}

// probed reports whether a member's report is that of a probe.
func (l *link) probed(object chunk.ObjectID, member string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.probes[object] == member
}
