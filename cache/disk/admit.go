package disk

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/meter"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// maxRoomWait bounds a write's wait for eviction. It allows for one slow search.
	maxRoomWait = maxSampleTime + time.Second
	// Eviction can be much slower than the network, for example if large files replace tiny ones. It may hold up
	// downloads for stallBurst, and from then on for 1/stallShare of the time. Further blocks are not kept.
	stallBurst = 5 * time.Second
	stallShare = 10
)

// Store stores consecutive blocks of one chunk that have just arrived, like [File.PutRun] or, if direct is set,
// [File.PutDirect]. If the node owns the blocks and has no room, Store first evicts what the arrival may replace; see
// [evict.NewDemand]. Call it only once for each download, because it records a refusal in [Config.History].
func (f *File) Store(run []chunk.Block, a evict.Arrival, direct bool) (err error) {
	f.noteArrival(a)
	class, copied := f.classify(run[0].Index)
	if class == evict.Copy && a.Cause == evict.Save {
		return f.storeSavedCopy(run)
	}
	if copied || class == evict.NoStore {
		if direct {
			return f.PutDirect(run)
		}
		return f.PutRun(run)
	}
	writeData := (*blockFile).writeBuffered
	if direct {
		writeData = (*blockFile).writeDirect
	}
	for len(run) > 0 {
		batch, past := f.nextBatch(run)
		if len(batch) == 0 { // the first block is present or invalid
			batch = run[:1]
			err = cmp.Or(err, f.PutRun(batch))
		} else {
			err = cmp.Or(err, f.storeOwned(batch, admission{f: f, class: class, arrival: a, past: past}, writeData))
		}
		run = run[len(batch):]
	}
	return err
}

// storeSavedCopy stores blocks that a program has saved here and that their owner has yet to fetch. Unlike a reader's
// copy, they are nowhere else in the cache, so they evict other copies, and then what any save may evict.
func (f *File) storeSavedCopy(run []chunk.Block) error {
	d := f.d
	ctx, cancel := context.WithTimeout(context.Background(), maxRoomWait)
	defer cancel()
	reserve := func(want usage) (reject *RejectError) {
		try := func() bool {
			reject = d.reserveFree(evict.Copy)(want)
			return reject == nil
		}
		if !d.awaitInStore(ctx, request{wanted: want.total}, try) {
			save := d.demand(f.class(), evict.Arrival{Cause: evict.Save}, evict.Past{})
			d.awaitInStore(ctx, request{Demand: save, wanted: want.total, exact: true, besideCopies: true}, try)
		}
		return reject
	}
	n := batchLen(f, run)
	if n > 0 && f.putBatch(run[:n], evict.Copy, true, reserve, (*blockFile).writeBuffered) == nil {
		run = run[n:]
	}
	return f.PutRun(run)
}

// nextBatch returns the leading blocks of run that can be written together, and their common past.
func (f *File) nextBatch(run []chunk.Block) ([]chunk.Block, evict.Past) {
	history := f.d.cfg.History
	batch := run[:batchLen(f, run)]
	now := time.Now().UnixNano()
	past := history.Recall(f.id, run[0].Index, now)
	for i := 1; i < len(batch); i++ {
		if history.Recall(f.id, batch[i].Index, now) != past {
			return batch[:i], past
		}
	}
	return batch, past
}

// storeOwned stores one batch, and records the blocks that found no room.
func (f *File) storeOwned(batch []chunk.Block, a admission, writeData dataWriter) error {
	d := f.d
	err := f.putBatch(batch, a.class, false, a.reserve, writeData)
	// A part may fit, and the relay reserve holds the rest for its readers. A move or a reload has none.
	if err != nil && (!a.arrival.Cause.IsBackground() || !a.lackedRoom) {
		err = f.PutRun(batch)
	}
	if err == nil && !a.lackedRoom && !a.past.Known {
		return nil
	}
	now := time.Now().UnixNano()
	for _, block := range batch {
		switch {
		case f.Retains(chunk.Span{First: block.Index, Count: 1}):
			d.cfg.History.Forget(f.id, block.Index)
		case a.lackedRoom && a.arrival.Cause == evict.Read:
			d.stats.RefusedBytes.Add(int64(len(block.Data)))
			if a.refused {
				d.stats.LastRefusal.Store(now)
			}
			// A known block renews its record. Otherwise it would later count as new, and evict its job's expired data.
			if a.refused || a.past.Known {
				d.cfg.History.Add(f.id, block.Index, now)
			}
		}
	}
	return err
}

// An admission finds room for one batch of owned blocks.
type admission struct {
	f       *File
	class   evict.Class
	arrival evict.Arrival
	past    evict.Past

	// Results of reserve.
	lackedRoom bool
	refused    bool // the reason was the value of the cached data, and not the speed of eviction
}

// reserve is a [reserver] that evicts data if necessary.
func (a *admission) reserve(want usage) *RejectError {
	d := a.f.d
	r := &d.reclaimer
	req := request{Demand: d.demand(a.class, a.arrival, a.past), exact: true}
	req.wanted = want.owned().atLeast(Amount{Bytes: d.cfg.Geometry.BlockBytes})
	var pressure bool
	var reject *RejectError
	try := func() bool {
		pressure, reject = d.space.reserveFor(want, req.isRepeat())
		return reject == nil
	}
	gaveUp := !try() && !a.awaitEviction(req, try)
	if pressure && req.OlderThan == 0 {
		r.needSpace(evict.Demand{UpTo: min(req.UpTo, evict.Recent), Expiry: req.Expiry})
		r.wake()
	}
	if req.isRepeat() {
		a.countRepeat(req, want, reject == nil)
	}
	a.lackedRoom = reject != nil
	a.refused = a.lackedRoom && !gaveUp && !d.space.read().fitsOwned(want.owned())
	return reject
}

// countRepeat notes a repeated download that has replaced mounted data, or would like to.
func (a *admission) countRepeat(req request, want usage, admitted bool) {
	r := &a.f.d.reclaimer
	replaced := admitted && a.f.d.space.spendEarmark(want.total.Bytes)
	if replaced {
		a.f.mark.Store(uint32(evict.UnreadRepeat))
	}
	if replaced || (!admitted && r.mayServe(req.Demand)) {
		r.repeatedBytes.Add(want.total.Bytes)
	}
}

// awaitEviction evicts until try succeeds or there are no more victims. It reports false if it gave up before that.
func (a *admission) awaitEviction(req request, try func() bool) bool {
	d := a.f.d
	r := &d.reclaimer
	l := d.space.read()
	isRead := a.arrival.Cause == evict.Read
	switch {
	case !l.counted:
		return false
	case isRead && !req.room(l).fits(req.wanted) && !r.mayServe(req.Demand):
		return true // the normal case for a dataset that exceeds the cache, so it must not wait for the turn
	case isRead && a.f.Blocks() > 1 && r.stalls.exceeded(): // a small file costs as much to store as one to evict
		return false
	}
	start := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), maxRoomWait)
	defer cancel()
	if !d.awaitInStore(ctx, req, try) && req.room(d.space.read()).fits(req.wanted) {
		// The room is there, but copies that are in use have taken it. Only unused data gives way to those.
		req.besideCopies = true
		req.Demand = evict.Demand{UpTo: evict.Idle, Expiry: req.Expiry, OlderThan: req.OlderThan}
		if !a.f.slideUntil(try) {
			d.awaitInStore(ctx, req, try)
		}
	}
	if d.stats.Stalled.Load() > 0 { // a download that this wait has held up is still blocked now
		r.stalls.add(start)
	}
	return ctx.Err() == nil
}

// SetWriteMeter sets the meter with which the caller times each [File.Store]. Store pauses it while it waits for
// eviction, or peers would take a full disk for a slow one and download its data again. Call it before the first Store.
func (d *Dir) SetWriteMeter(m *meter.Meter) { d.writeMeter = m }

// awaitInStore is [reclaimer.await] with the write meter paused.
func (d *Dir) awaitInStore(ctx context.Context, req request, try func() bool) bool {
	d.writeMeter.End(0)
	defer d.writeMeter.Begin()
	return d.reclaimer.await(ctx, req, try)
}

// A stallLimit is a leaky bucket for the time during which eviction holds up downloads.
type stallLimit struct {
	mu      sync.Mutex
	counted time.Time // the end of the latest stall; concurrent ones count once
	emptyAt time.Time
}

// add counts a stall that ends now.
func (s *stallLimit) add(start time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	stalled := min(now.Sub(start), now.Sub(s.counted))
	s.counted = now
	s.emptyAt = now.Add(max(0, s.emptyAt.Sub(now)) + stallShare*stalled)
}

func (s *stallLimit) exceeded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Until(s.emptyAt) > stallShare*stallBurst
}

// demand returns what new data may evict now.
func (d *Dir) demand(class evict.Class, a evict.Arrival, past evict.Past) evict.Demand {
	return evict.NewDemand(class, a, d.expiry(), past)
}

func (d *Dir) expiry() int64 { return evict.Expiry(time.Now(), d.cfg.ProtectFor) }

// MakeRoom evicts what the demand allows until owned data can grow by n, and reports whether it succeeded. It does not
// reserve the space.
func (d *Dir) MakeRoom(ctx context.Context, demand evict.Demand, n Amount) bool {
	req := request{Demand: demand, wanted: n.Plus(d.Allocation().forWrite(0)), exact: demand.UpTo < evict.Reserved}
	if demand.UpTo > evict.Idle { // a save or a warm-up comes before repeated downloads
		d.space.cancelEarmark()
	}
	return d.reclaimer.await(ctx, req, func() bool {
		l := d.space.read()
		return l.admit(req.wanted) == nil && l.fitsOwned(req.wanted)
	})
}

// HasVictims searches for owned data that the demand may evict, and reports whether it found any. It evicts nothing. In
// a large directory, it examines only a sample.
func (d *Dir) HasVictims(ctx context.Context, demand evict.Demand) bool {
	r := &d.reclaimer
	select {
	case <-ctx.Done():
		return false
	case r.turn <- struct{}{}:
	}
	defer func() { <-r.turn }()
	return len(r.search(ctx, &r.owned, request{Demand: demand, exact: true})) > 0
}

// MayMakeRoom reports whether the directory probably has data that the demand may evict. It does not search.
func (d *Dir) MayMakeRoom(demand evict.Demand) bool { return d.reclaimer.mayServe(demand) }
