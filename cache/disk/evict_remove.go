package disk

import (
	"context"
	"maps"
	"math"
	"slices"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// evict removes an object, or only its copies if it is partly owned. It returns the bytes freed, or
// -1 if the object is missing, in use or was used after selection.
func (r *reclaimer) evict(c evict.Candidate) (int64, error) {
	var used int64
	if r.d.files.isOpen(c.ID) { // lockIdle may drop its overflow blocks
		used, _ = r.d.store.usedBy(c.ID)
	}
	f, ok := r.d.lockIdle(c.ID)
	if !ok {
		return -1, nil
	}
	defer f.unlockIdle()
	if f.lastUse.Load() > c.LastUse || !r.d.settleLoan(c.ID) {
		return -1, nil
	}
	files, err := r.d.store.describe(c.ID)
	meta := files.meta
	used = max(used, files.used())
	if err != nil || meta.ModTime > c.LastUse {
		return -1, nil
	}
	if c.Class == evict.Copy && (meta.Mode == modeMixed || meta.Mode == modeOwned) {
		// Closing may have turned overflow into owned blocks, so include modeOwned.
		keeps, err := f.evictCopies()
		if err != nil {
			return -1, err
		}
		if keeps {
			left, _ := r.d.store.usedBy(c.ID)
			r.d.stats.EvictedBytes.Add(used - left)
			return used - left, nil
		}
		files, _ = r.d.store.describe(c.ID)
	}
	if c.Class == evict.Protected && files.mark != evict.UnreadSave {
		r.remember(c.ID, undoBackdating(meta.ModTime))
	}
	if err := r.d.unlink(c.ID, r.d.usageFromDisk(c.ID, files)); err != nil {
		return -1, err
	}
	r.d.stats.EvictedObjects.Add(1)
	r.d.stats.EvictedBytes.Add(used)
	if c.Class == evict.Pinned {
		r.d.stats.EvictedPinnedBytes.Add(used)
		r.pinsCurrent.Store(false)
	}
	r.d.log.Debug("evicted", "object", c.ID, "bytes", used)
	return used, nil
}

// remember adds the blocks of an object that is about to be evicted to the history.
func (r *reclaimer) remember(id chunk.ObjectID, lastRead int64) {
	history := r.d.cfg.History
	if history == nil {
		return
	}
	_, b, err := r.d.store.peek(id)
	if err != nil {
		return // they will count as new
	}
	for block := range b.bits.all {
		history.Forget(id, block)
	}
	for block := range b.bits.all {
		history.Add(id, block, lastRead)
	}
}

// maxDrops limits the queue of objects to remove. Normal eviction handles any excess.
const maxDrops = 64 << 10

// Drop schedules an object for removal once it is unreferenced.
func (d *Dir) Drop(id chunk.ObjectID) {
	d.ahead.drop(id)
	d.reclaimer.dropLater(id)
}

func (r *reclaimer) dropLater(id chunk.ObjectID) {
	r.mu.Lock()
	if r.drops == nil {
		r.drops = make(map[chunk.ObjectID]struct{})
	}
	if len(r.drops) < maxDrops {
		r.drops[id] = struct{}{}
	}
	r.mu.Unlock()
	r.wake()
}

// released resumes a pending drop after an object loses its last reference.
func (r *reclaimer) released(id chunk.ObjectID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := r.drops[id]; ok {
		r.wake()
	}
}

// dropUnused removes the unreferenced objects passed to Drop.
func (r *reclaimer) dropUnused(ctx context.Context) {
	r.mu.Lock()
	var ids []chunk.ObjectID
	for id := range r.drops {
		if !r.d.files.inUse(id) {
			ids = append(ids, id)
		}
	}
	r.mu.Unlock()
	for _, id := range ids {
		if ctx.Err() != nil {
			return
		}
		if r.d.space.isLent(id) {
			continue // until reviewLoans ends it
		}
		freed, err := r.evict(evict.Candidate{ID: id, Class: evict.Stale, LastUse: math.MaxInt64})
		if err != nil {
			r.d.log.Warn("cannot remove cached object", "object", id, "error", err)
		}
		onLoan := r.d.space.isLent(id)
		r.mu.Lock()
		if freed >= 0 || err != nil || (!onLoan && !r.d.files.inUse(id)) {
			delete(r.drops, id)
		}
		r.mu.Unlock()
	}
}

// unlinkLater queues an object for retryUnlinks.
func (r *reclaimer) unlinkLater(id chunk.ObjectID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.unlinks == nil {
		r.unlinks = make(map[chunk.ObjectID]struct{})
	}
	if len(r.unlinks) < maxDrops {
		r.unlinks[id] = struct{}{}
	}
}

func (r *reclaimer) unlinkPending(id chunk.ObjectID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, pending := r.unlinks[id]
	return pending
}

// retryUnlinks removes discarded objects whose unlink failed.
func (r *reclaimer) retryUnlinks() {
	r.mu.Lock()
	ids := slices.Collect(maps.Keys(r.unlinks))
	r.mu.Unlock()
	for _, id := range ids {
		f, ok := r.d.lockIdle(id)
		if !ok {
			continue
		}
		err := r.d.removeFiles(id, false)
		f.unlockIdle()
		if err != nil {
			r.d.log.Debug("cannot unlink damaged object from cache", "object", id, "error", err)
			continue
		}
		r.mu.Lock()
		delete(r.unlinks, id)
		r.mu.Unlock()
	}
}
