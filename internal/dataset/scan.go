package dataset

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
)

// scan measures the cache by directory, and adds each object to scannedBytes. It also corrects the usage that is
// recorded for quotas and reservations.
func (s *Store) scan(ctx context.Context, scannedBytes *atomic.Int64) Scan {
	geometry := s.Policy.Layout.Geometry
	counter := NewUsageCounter(MaxUsageDirs)
	quotaUsed := make(ledger)
	reserved := make(reservedUsage)
	pinned := make(map[string]pinnedData)
	holders := make(holdings)
	rooms := s.emptyRooms()
	result := Scan{Tenants: make(map[string]TenantUsage), UserPins: make(map[string]int64)}
	unreadable, err := s.walk(ctx, nil, func(o storedObject) error {
		rules := s.Policy.Registry.view.Load()
		u := s.usageOf(o)
		counter.Add(u)
		result.countUsers(rules, geometry, o.Object, u)
		scannedBytes.Add(disk.QuotaBytes(geometry, o.Object, o.bytes))
		if held := u.PinnedBytes + u.ProtectedBytes; held > 0 {
			room := s.roomFor(rooms, o)
			room.Free = room.Free.Minus(room.Footprint(geometry, o.Object, held))
			holders.add(rules, o.Object, held)
		}
		quotaUsed.add(s.Policy.quotas(o.Object), o.id, disk.QuotaBytes(geometry, o.Object, u.OwnedBytes))
		retained := func() int64 { return disk.QuotaBytes(geometry, o.Object, s.retainedBytes(o)) }
		for _, r := range rules.reserversOf(o.Object) {
			reserved[r] += retained()
		}
		rules.countPinned(pinned, o.Object, retained)
		return nil
	})
	if err == nil {
		s.Policy.setUsage(quotaUsed, reserved, pinned)
		s.Policy.setHoldings(holders)
	}
	result.Usage = counter.Usage()
	result.Incomplete = err != nil || unreadable > 0
	for _, room := range rooms {
		if room.InMemory || room.Free.Inodes > 0 {
			result.RoomBytes += max(0, room.Free.Bytes)
		}
	}
	return result
}

// PinnedBytes scans the cache, and returns the pinned data in each directory. A node without disks has the key nil.
func (s *Store) PinnedBytes(ctx context.Context) map[*disk.Dir]int64 {
	byDir := make(map[*disk.Dir]int64)
	_, _ = s.walk(ctx, nil, func(o storedObject) error { // after a failure, the result is a lower bound
		if pinned := s.usageOf(o).PinnedBytes; pinned > 0 {
			byDir[s.Disks.DirFor(o.id)] += disk.QuotaBytes(s.Policy.Layout.Geometry, o.Object, pinned)
		}
		return nil
	})
	return byDir
}

// usageOf returns the figures of one object. Their directory is the object's key.
func (s *Store) usageOf(o storedObject) DirUsage {
	policy := s.Policy
	u := DirUsage{
		Dir:        evict.Dataset{Origin: o.Origin, Bucket: o.Bucket, Prefix: o.Key},
		LocalBytes: o.bytes,
		OwnedBytes: s.bytesWhere(o, func(index uint32) bool { return policy.isPrimary(o.Object, o.id, index) }),
		LastRead:   o.lastUse,
	}
	class, _ := policy.ClassifyStored(o.Object, o.id, o.lastUse)
	if o.isCopy || class < evict.Protected || !evict.InUse(class, o.lastUse, policy.expiry()) {
		return u
	}
	held := s.bytesWhere(o, func(index uint32) bool {
		block := index * policy.Layout.BlocksPerChunk()
		return policy.Owns(o.Object, o.id, block) || policy.HandsOver(o.Object, o.id, block)
	})
	held = min(held, o.bytes) // blocks may have arrived since the object was listed
	if class == evict.Pinned {
		u.PinnedBytes = held
	} else {
		u.ProtectedBytes = held
	}
	return u
}

// emptyRooms returns the space that each cache directory, or else the memory, would have without any data in use.
func (s *Store) emptyRooms() []Room {
	if s.diskless() {
		return []Room{MemoryRoom(s.MemoryBytes, s.Policy.Layout.BlockBytes)}
	}
	rooms := make([]Room, len(s.Disks.Dirs()))
	for i, d := range s.Disks.Dirs() {
		rooms[i].Allocation = d.Allocation()
		if state := d.State(); state != disk.Down && state != disk.ReadOnly {
			rooms[i].Free = d.Warmable()
		}
	}
	return rooms
}

// roomFor returns the element of a result of [Store.emptyRooms] that holds o.
func (s *Store) roomFor(rooms []Room, o storedObject) *Room {
	if s.diskless() {
		return &rooms[0]
	}
	return &rooms[slices.Index(s.Disks.Dirs(), s.Disks.DirFor(o.id))]
}
