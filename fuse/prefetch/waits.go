package prefetch

import (
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxWithheld bounds the waits that a reader keeps until it is known whether they pay for downloads.
const maxWithheld = 16

// recordWait handles a wait for the origin's block at off.
func (r *Reader) recordWait(off int64, since time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed || !r.speculates() {
		return
	}
	c := r.conditions()
	w := wait{start: since, end: time.Now(), cause: r.blame(off), firstInFile: !r.waited}
	if c.Full {
		w.cause = causeFullLink
	}
	r.meter.Wait(w.start, w.end, c)
	r.waited = true
	if r.expected && off >= headerLimit {
		r.loadAtOwners(w.end)
	}
	switch payment := r.payment(); {
	case (c.Full || c.RelayedBytes > 0) && !r.seeked && r.size > streamBytes:
		// A download would take the link from this stream.
	case payment == paysNow:
		r.charge(w, c)
	case payment == paysLater && len(r.withheld) < maxWithheld:
		r.withheld = append(r.withheld, w)
	}
}

// payment tells what becomes of the reader's waits. A look at a header or footer says nothing about the rest.
func (r *Reader) payment() payment {
	switch {
	case r.size <= streamBytes:
		return paysNow
	case !r.sawBody:
		return paysLater
	}
	return r.policy.payment(&r.reading)
}

// chargeWithheld charges the earlier waits once they have turned out to pay for downloads.
func (r *Reader) chargeWithheld() {
	if len(r.withheld) == 0 || r.payment() != paysNow {
		return
	}
	c := r.conditions()
	for _, w := range r.withheld {
		r.charge(w, c)
	}
	r.withheld = nil
}

// charge lets a wait pay for the following files, for the directory trees above the file, and for the file itself.
func (r *Reader) charge(w wait, c chunk.Conditions) {
	g := r.group
	if g.OnWait != nil && w.cause != causeFullLink && r.total >= min(r.size, streamBytes) {
		g.OnWait(r.name, priceOf(r.size), worth(w.end.Sub(w.start), c.Bandwidth))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if r.size <= streamBytes {
		g.chargeTrees(r.name, r.size, w, c.Bandwidth)
		return
	}
	o := historyOf[objectHistory](g, scopeObject, r.name, w.end)
	w.firstInFile = !o.charged // through any descriptor
	o.charged = true
	o.record(w, c.Bandwidth)
	if g.chargeTrees(r.name, r.size, w, c.Bandwidth) {
		g.hint(g.context(), &o.hints, r.speculator, o.buy(r.size), chunk.Bulk)
	}
}

// An objectHistory describes the waits for one object through all descriptors.
type objectHistory struct {
	purchase
	charged bool
	bought  int64 // the purchase has reached this offset
	hints   hintQueue
}

// buy returns the next range of an object of size bytes that the waits have paid for. It may be empty.
func (o *objectHistory) buy(size int64) span {
	if !o.open && o.rounds >= minRounds && o.credit >= size {
		o.begin()
	}
	s := span{off: o.bought, n: min(o.allowance-o.allowance%stepBytes, size-o.bought)}
	o.bought += s.n
	o.allowance -= s.n
	return s
}
