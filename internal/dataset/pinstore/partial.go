package pinstore

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/ring"
)

// maxPartialShare is the part of a cache that pins may grow to if they cannot become complete. Nothing evicts pinned
// data, so a full cache would make running jobs download their data in every epoch.
const maxPartialShare = 2.0 / 3

// heldBytes counts the pinned data in each directory that is cached or has been requested. Reloads and moves share it.
type heldBytes struct {
	mu    sync.Mutex
	byDir map[*disk.Dir]int64
}

func (h *heldBytes) set(byDir map[*disk.Dir]int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.byDir = byDir
}

// add returns the new total. It may be called only after set.
func (h *heldBytes) add(d *disk.Dir, n int64) int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.byDir[d] += n
	return h.byDir[d]
}

func (r *Restorer) holdsPartialShare(d *disk.Dir) bool {
	return float64(r.held.add(d, 0)) >= maxPartialShare*float64(r.emptyRoom(d).Free.Bytes)
}

// A moveState is what mayAccept has last found out about the zone.
type moveState struct {
	mu      sync.Mutex
	table   *ring.Table
	expires time.Time

	adminExceeds bool // the administrator's pins alone do not fit
	usersExceed  bool // the users' pins do not fit beside those
	measured     bool // Restorer.held has been set since
}

// UserPinsFit reports whether this member's zone can store the pins of all users beside the administrator's.
func (r *Restorer) UserPinsFit() bool {
	pinned, capacity := r.zoneBytes()
	policy := r.Cache.Policy
	return pinned+policy.Registry.UserPinBytes(policy.Layout.Zone) <= capacity
}

// mayAccept reports whether this member should store a chunk that another member hands over. If the zone's pins no
// longer fit, as when too many nodes drain, it refuses their data beyond the share to which it would reload them.
func (r *Restorer) mayAccept(ctx context.Context, obj chunk.Object, index uint32) bool {
	m := &r.moves
	m.mu.Lock()
	defer m.mu.Unlock()
	start := time.Now()
	if table := r.Cache.Policy.Layout.Table(); table != m.table || start.After(m.expires) {
		pinned, capacity := r.zoneBytes()
		m.adminExceeds = pinned > capacity
		m.usersExceed = !r.UserPinsFit()
		m.measured = false
		m.table = table
		m.expires = start.Add(restoreInterval)
	}
	if !r.isInExcess(obj) {
		return true
	}
	if !m.measured {
		r.held.set(r.Cache.PinnedBytes(ctx))
		m.measured = true
		m.expires = time.Now().Add(max(restoreInterval, restorePause*time.Since(start)))
	}
	d := r.Cache.Disks.DirFor(obj.ID())
	if r.holdsPartialShare(d) {
		return false
	}
	r.held.add(d, r.footprint(obj, []uint32{index}).Bytes)
	return true
}

// isInExcess reports whether obj belongs to pins that no longer fit. The data of snapshots never does, because the
// origin may no longer have it. The caller holds r.moves.mu.
func (r *Restorer) isInExcess(obj chunk.Object) bool {
	policy := r.Cache.Policy
	covers := func(pin dataset.Pin) bool { return pin.Dataset.Covers(obj) && pin.Zones.Contains(policy.Layout.Zone) }
	switch {
	case !r.moves.usersExceed || policy.Registry.InSnapshot(obj):
		return false
	case slices.ContainsFunc(r.Manifests.cfg.Pins(), covers):
		return r.moves.adminExceeds
	}
	return slices.ContainsFunc(policy.Registry.UserPins(), covers)
}
