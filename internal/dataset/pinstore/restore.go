package pinstore

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	restoreInterval = 5 * time.Second
	restorePause    = 10              // minimum ratio of idle time to the time of a failed pass
	maxRestoreDelay = 5 * time.Minute // because a pass that fetches much may take hours
	evictedName     = "pins-evicted"  // state file; not empty while pinned data has to be fetched again
)

// A Restorer refetches the pinned data that this member evicted because its disk was full.
type Restorer struct {
	Manifests *Store
	Cache     *dataset.Store
	Pull      *pull.Service
}

// Run watches for evictions of pinned data, and refetches that data once there is room. It returns when ctx is done.
func (r Restorer) Run(ctx context.Context) {
	disks := r.Cache.Disks
	mark, _ := disks.ReadState(evictedName, 1) // usually absent
	pending := len(mark) > 0
	var restored int64
	for delay := time.Duration(0); backoff.Sleep(ctx, restoreInterval+delay) == nil; {
		var evicted int64
		for _, d := range disks.Dirs() {
			evicted += d.Stats().EvictedPinnedBytes.Load()
		}
		if evicted == restored && !pending {
			continue
		}
		_ = disks.WriteState(evictedName, []byte{1}) // only a restart needs it
		start := time.Now()
		if err := r.pass(ctx); err != nil {
			r.Manifests.cfg.Logger.Debug("cannot restore pinned data yet", "error", err)
			delay = min(restorePause*time.Since(start), maxRestoreDelay)
			continue
		}
		_ = disks.WriteState(evictedName, nil) // a failure costs a pass after the next start
		restored = evicted
		pending = false
		delay = 0
	}
}

func (r Restorer) pass(ctx context.Context) (err error) {
	seen := map[ref]bool{{}: true}
	for _, p := range r.Manifests.cfg.Pins() {
		if !seen[p.Manifest] {
			seen[p.Manifest] = true
			err = errors.Join(err, r.restore(ctx, p.Manifest))
		}
	}
	return err
}

// restore fetches what this member lacks of one manifest, up to the first object that does not fit.
func (r Restorer) restore(ctx context.Context, manifest ref) error {
	reader, err := r.Manifests.open(ctx, manifest)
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
		d := r.Cache.Disks.DirFor(obj.ID())
		needs[d] = needs[d].Plus(d.Allocation().Footprint(layout.Geometry, obj, layout.SizeOf(obj, chunks...)))
		if !d.MakeRoom(ctx, evict.Pinned, needs[d]) {
			return errors.Join(cache.ErrNoSpace, r.fetch(ctx, batch))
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
func (r Restorer) missing(obj chunk.Object) []uint32 {
	policy := r.Cache.Policy
	id := obj.ID()
	owned := slices.DeleteFunc(policy.Layout.AllChunks(obj), func(index uint32) bool {
		return !policy.Owns(obj, id, index*policy.Layout.BlocksPerChunk())
	})
	if class, _ := policy.Classify(obj, id); class != evict.Pinned || len(owned) == 0 {
		return nil
	}
	missing, _ := r.Cache.Missing(obj, owned) // all of them after an error
	return missing
}

// fetch returns an error if a retry may store more of the items.
func (r Restorer) fetch(ctx context.Context, items []pull.Item) error {
	var failure error
	err := r.Pull.Call(ctx, r.Cache.Policy.Self, pull.Request{Op: pull.Fetch, Items: items}, func(p pull.Progress) {
		for _, result := range p.Results {
			if result.Reason != "" && !result.Reason.Permanent() {
				failure = errors.New(string(result.Reason))
			}
		}
	})
	return errors.Join(err, failure)
}
