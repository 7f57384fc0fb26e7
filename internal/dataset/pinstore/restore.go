package pinstore

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/ring"
)

const (
	restoreInterval = 5 * time.Second
	restorePause    = 10              // minimum ratio of idle time to the time of a pass
	maxRestoreDelay = 5 * time.Minute // because a pass that fetches much may take hours
)

// A Restorer fetches the pinned data that this member owns and lacks. A pass reads every manifest, so it runs only
// when data may be missing: after a start, after a disk has lost data, and when the member's share of the ring grows.
type Restorer struct {
	Manifests *Store
	Cache     *dataset.Store
	Pull      *pull.Service
	// StartDelay is the time that the other members get to start too. Until then, this member may seem to own their
	// data, so only a loss on its disks causes a pass.
	StartDelay time.Duration

	RestoredBytes atomic.Int64 // fetched by all passes
}

// Run restores pinned data until ctx is done. It repeats a pass that fails, such as for lack of room.
func (r *Restorer) Run(ctx context.Context) {
	settled := time.Now().Add(r.StartDelay)
	table := r.Cache.Policy.Layout.Table()
	disks := r.diskState()
	grown := true // since the last successful pass
	damaged := false
	var notBefore time.Time
	for backoff.Sleep(ctx, restoreInterval) == nil {
		previousTable, previousDisks := table, disks
		table = r.Cache.Policy.Layout.Table()
		disks = r.diskState()
		if ownsMore(previousTable, table, r.Cache.Policy.Self) {
			grown = true
			notBefore = time.Time{} // the pause is for a disk that stays full or keeps failing
		}
		damaged = damaged || disks != previousDisks
		start := time.Now()
		due := damaged || (grown && start.After(settled))
		if !due || start.Before(notBefore) {
			continue
		}
		err := r.pass(ctx)
		notBefore = time.Now().Add(min(restorePause*time.Since(start), maxRestoreDelay))
		if err != nil {
			r.Manifests.cfg.Logger.Debug("cannot restore pinned data yet", "error", err)
			continue
		}
		grown = false
		damaged = false
	}
}

// A diskState changes whenever the disks may have lost pinned data, or can take it again.
type diskState struct {
	evictedBytes, losses, down int64
}

func (r *Restorer) diskState() (s diskState) {
	for _, d := range r.Cache.Disks.Dirs() {
		s.evictedBytes += d.Stats().EvictedPinnedBytes.Load()
		for cause := range disk.NumLosses {
			s.losses += d.Stats().Lost[cause].Load()
		}
		if d.State() == disk.Down {
			s.down++
		}
	}
	return s
}

// ownsMore reports whether the member self has become the owner of any key. A stopped member remains an owner while
// it may return.
func ownsMore(before, after *ring.Table, self string) bool {
	if before == after {
		return false
	}
	isSelf := func(m *ring.Member) bool { return m != nil && m.ID == self }
	for key := range dataset.MayHold(after, self, 1) {
		if isSelf(after.Owner(key)) && !isSelf(before.Owner(key)) {
			return true
		}
	}
	return false
}

func (r *Restorer) pass(ctx context.Context) (err error) {
	seen := map[ref]bool{{}: true}
	for _, p := range r.Manifests.cfg.Pins() {
		if !seen[p.Manifest] && p.Zones.Contains(r.Cache.Policy.Layout.Zone) {
			seen[p.Manifest] = true
			err = errors.Join(err, r.restore(ctx, p.Manifest))
		}
	}
	return err
}

// restore fetches what this member lacks of one manifest, up to the first object that does not fit.
func (r *Restorer) restore(ctx context.Context, manifest ref) error {
	reader, err := r.Manifests.Open(ctx, manifest)
	if err != nil {
		return err
	}
	bucket := objstore.Bucket{Origin: reader.Header.Origin, Name: reader.Header.Bucket}
	layout := r.Cache.Policy.Layout
	var batch []pull.Item
	needs := make(map[*disk.Dir]disk.Amount) // of batch
	for info, err := range reader.All(ctx) {
		if err != nil {
			return err
		}
		obj := bucket.Object(info)
		chunks := r.missing(obj)
		if len(chunks) == 0 {
			continue
		}
		if d := r.Cache.Disks.DirFor(obj.ID()); d != nil {
			if d.State() == disk.Down {
				continue // its recovery causes another pass
			}
			needs[d] = needs[d].Plus(d.Allocation().Footprint(layout.Geometry, obj, layout.SizeOf(obj, chunks...)))
			if !d.MakeRoom(ctx, evict.Demand{UpTo: evict.Reserved}, needs[d]) {
				return errors.Join(cache.ErrNoSpace, r.fetch(ctx, batch))
			}
		}
		batch = append(batch, pull.Item{Object: obj, Chunks: chunks})
		if len(batch) == pull.MaxItems {
			if err := r.fetch(ctx, batch); err != nil {
				return err
			}
			batch = nil
			clear(needs)
		}
	}
	return r.fetch(ctx, batch)
}

// missing returns the chunks of a pinned object that this member owns and lacks.
func (r *Restorer) missing(obj chunk.Object) []uint32 {
	policy := r.Cache.Policy
	id := obj.ID()
	owned := slices.DeleteFunc(policy.Layout.AllChunks(obj), func(index uint32) bool {
		return !policy.IsAssigned(obj, id, index)
	})
	if class, _ := policy.Classify(obj, id); class != evict.Pinned || len(owned) == 0 {
		return nil
	}
	r.Cache.Keep(obj, evict.Arrival{Cause: evict.Move}) // a reader's copy would remain the first to be evicted
	missing, _ := r.Cache.Missing(obj, owned)           // all of them after an error
	return missing
}

// fetch returns an error if a retry may store more of the items.
func (r *Restorer) fetch(ctx context.Context, items []pull.Item) error {
	var failure error
	// An earlier owner may still have the data. As a move, the request shares the limits of rebalancing.
	err := r.Pull.Call(ctx, r.Cache.Policy.Self, pull.Request{Op: pull.Move, Items: items}, func(p pull.Progress) {
		r.RestoredBytes.Add(p.FetchedBytes)
		for _, result := range p.Results {
			reassigned := result.Reason == pull.NotCached
			if result.Reason != "" && !reassigned && !result.Reason.Permanent() {
				failure = errors.New(string(result.Reason))
			}
		}
	})
	return errors.Join(err, failure)
}
