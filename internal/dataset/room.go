package dataset

import (
	"context"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Timeouts of [Store.Available]. Together they are less than the 20 s for which a coordinator waits.
const (
	sampleTimeout   = 10 * time.Second // for the scan
	recoveryTimeout = 8 * time.Second  // for disks that are down; it covers their next probe
)

// A Room is the space that is available for a warm-up in one cache directory, or in memory on a node without disks.
type Room struct {
	Free       disk.Amount
	Allocation disk.Allocation
	Seed       uint64 // for [disk.Pick]
	InMemory   bool   // the room is in memory, so objects use no inodes
}

// MemoryRoom returns a Room for a node that caches in memory. bytes is the free memory, and unitBytes is the size of
// one block buffer.
func MemoryRoom(bytes, unitBytes int64) Room {
	return Room{Free: disk.Amount{Bytes: bytes}, Allocation: disk.Allocation{UnitBytes: unitBytes}, InMemory: true}
}

// Footprint returns the space that r needs to store dataBytes of obj, including overhead.
func (r Room) Footprint(g chunk.Geometry, obj chunk.Object, dataBytes int64) disk.Amount {
	if r.InMemory {
		return disk.Amount{Bytes: r.Allocation.Round(dataBytes)}
	}
	return r.Allocation.Footprint(g, obj, dataBytes)
}

// Available returns the space that a warm-up of the given datasets may use in each cache directory. Mounted and
// pinned data of other datasets is not available. If the scan takes over ten seconds, Available extrapolates from the
// part that it has scanned.
func (s *Store) Available(ctx context.Context, datasets []evict.Dataset) []Room {
	layout := s.Policy.Layout
	if s.diskless() {
		room := MemoryRoom(s.MemoryBytes, layout.BlockBytes)
		_, _ = s.walk(ctx, nil, func(o storedObject) error { // nothing can fail in memory
			room.Free = room.Free.Minus(s.unavailable(room, o, datasets))
			return nil
		})
		return []Room{room}
	}
	dirs := s.Disks.Dirs()
	recovery, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	for _, d := range dirs {
		d.AwaitRecovery(recovery) // a disk that has only paused must not look full
	}
	rooms := make([]Room, len(dirs))
	for i, d := range dirs {
		rooms[i] = Room{Allocation: d.Allocation(), Seed: s.Disks.Seeds()[i]}
		if d.State() == disk.Down {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, sampleTimeout/time.Duration(len(dirs)))
		rooms[i].Free = d.Warmable().Minus(s.unavailableIn(ctx, d, rooms[i], datasets))
		cancel()
	}
	return rooms
}

// RetainsOtherThan reports whether data outside ds is mounted or pinned. [Store.Available] finds out how much space
// that data takes, but must scan the disks to do so.
func (r *Registry) RetainsOtherThan(ds evict.Dataset) bool {
	return slices.ContainsFunc(r.view.Load().table, func(u evict.Use) bool {
		retained := u.Pinned || (u.IdleSince == 0 && u.Policy != evict.None)
		return retained && !ds.Contains(u.Dataset)
	})
}

// unavailableIn sums [Store.unavailable] over the objects in d. It extrapolates if the scan ends early.
func (s *Store) unavailableIn(ctx context.Context, d *disk.Dir, room Room, datasets []evict.Dataset) disk.Amount {
	var total disk.Amount
	var scanned int64
	err := d.Each(ctx, func(e disk.Entry) error {
		scanned += e.Bytes
		total = total.Plus(s.unavailable(room, s.storedOnDisk(e), datasets))
		return nil
	})
	if used, _ := d.Usage(); err != nil && scanned > 0 && used > scanned {
		scale := float64(used) / float64(scanned)
		total.Bytes = int64(float64(total.Bytes) * scale)
		total.Inodes = int64(float64(total.Inodes) * scale)
	}
	return total
}

// unavailable returns the space of o that a warm-up of the datasets must not take.
func (s *Store) unavailable(room Room, o storedObject, datasets []evict.Dataset) disk.Amount {
	class, _ := s.Policy.Classify(o.Object, o.id)
	if class < evict.Recent ||
		slices.ContainsFunc(datasets, func(ds evict.Dataset) bool { return ds.MayCover(o.Object) }) {
		return disk.Amount{}
	}
	return room.Footprint(s.Policy.Layout.Geometry, o.Object, s.retainedBytes(o))
}
