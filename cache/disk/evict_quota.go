package disk

import (
	"context"
	"errors"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// An LRU dataset at its quota evicts its own oldest objects. An epoch dataset does not, because new
// data is no more useful than cached data.

const (
	maxFullDatasets = 64 // datasets queued for quota eviction
	quotaSlackShare = 16 // evict at least 1/16 of a dataset at a time
)

var errInUse = errors.New("all eviction candidates are in use")

// needQuota schedules eviction of n bytes from obj's dataset, if it uses LRU.
func (r *reclaimer) needQuota(obj chunk.Object, n int64) {
	ds, ok := r.d.cfg.Policy.Rotates(obj)
	if !ok {
		return
	}
	r.mu.Lock()
	if r.full == nil {
		r.full = make(map[evict.Dataset]int64)
	}
	if _, there := r.full[ds]; there || len(r.full) < maxFullDatasets {
		r.full[ds] += n
	}
	r.mu.Unlock()
	r.wake()
}

// enforceQuotas serves the needQuota requests. It backs off if nothing can be freed.
func (r *reclaimer) enforceQuotas(ctx context.Context) {
	start := time.Now()
	if start.Before(r.quotaWalkAfter) {
		return
	}
	r.mu.Lock()
	full := r.full
	r.full = nil
	r.mu.Unlock()
	freed := int64(0)
	for ds, want := range full {
		n, err := r.enforceQuota(ctx, ds, want)
		freed += n
		if err != nil && !errors.Is(err, errInUse) && ctx.Err() == nil {
			r.d.log.Error("cannot find eviction candidates", "bucket", ds.Bucket, "prefix", ds.Prefix, "error", err)
		}
		if errors.Is(err, errInUse) { // retry in the next round
			r.mu.Lock()
			if r.full == nil {
				r.full = make(map[evict.Dataset]int64)
			}
			r.full[ds] += want
			r.mu.Unlock()
		}
	}
	if len(full) > 0 && freed == 0 {
		r.quotaWalkAfter = time.Now().Add(walkBackoffFactor * time.Since(start))
	}
}

// enforceQuota evicts a dataset's oldest objects until want bytes are freed, and returns the bytes
// freed. It returns errInUse if no candidate could be evicted.
func (r *reclaimer) enforceQuota(ctx context.Context, ds evict.Dataset, want int64) (done int64, _ error) {
	sel := r.newSelection()
	taken := int64(0)
	err := r.d.Each(ctx, func(e Entry) error {
		if !e.Owned || !ds.Covers(e.Object) || !r.d.cfg.Policy.MayEvict(ds, e.Object) {
			return nil
		}
		g := r.d.cfg.Geometry
		bytes := QuotaBytes(g, e.Object, min(int64(e.Present)*g.BlockBytes, e.Object.Size))
		taken += bytes
		if class, _ := r.d.cfg.Policy.Classify(e.Object, e.ID); class <= evict.Recent {
			sel.Offer(
				evict.Candidate{
					ID:      e.ID,
					Class:   class,
					LastUse: e.LastUse,
					Bytes:   bytes,
					Object:  new(e.Object),
				},
			)
		}
		return nil
	})
	if ctx.Err() != nil {
		return 0, err
	}
	if err != nil { // continue with a partial list
		r.d.log.Debug("cannot find eviction candidates", "bucket", ds.Bucket, "prefix", ds.Prefix, "error", err)
	}
	want = max(want, taken/quotaSlackShare)
	victims := sel.Victims()
	for _, victim := range victims {
		if done >= want || ctx.Err() != nil {
			break
		}
		if !r.d.cfg.Policy.MayEvict(ds, *victim.Object) { // earlier evictions can change the result
			continue
		}
		switch freed, err := r.evict(victim); {
		case err != nil:
			r.d.log.Error("evict", "object", victim.ID, "error", err)
		case freed >= 0:
			r.d.cfg.Policy.Freed(*victim.Object, victim.Bytes)
			done += victim.Bytes
		}
	}
	if done == 0 && len(victims) > 0 {
		return 0, errInUse
	}
	return done, nil
}

// newSelection returns an empty selection of a size that suits the number of cached files.
func (r *reclaimer) newSelection() *evict.Selection {
	files := r.d.space.read().cached.total.Inodes
	return evict.NewSelection(int(min(max(files/victimShare, minSpareVictims), maxSpareVictims)))
}
