package dataset

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Timeouts of [Store.Available]. Together they are less than the 20 s for which a coordinator waits.
const (
	sampleTimeout   = 10 * time.Second // for the scan
	recoveryTimeout = 8 * time.Second  // for disks that are down; it covers their next probe
	recountTimeout  = time.Second      // for the growth of users' pins; a large cache relies on its periodic scan
)

// A Room is the space that is available for a warm-up in one cache directory, or in memory on a node without disks.
type Room struct {
	Free      disk.Amount // including idle and expired data, and that of LRU mounts
	Spare     disk.Amount // the part of Free that holds nothing, or all of it if the warm-up's datasets hold nothing
	Mounted   disk.Amount // further space that a forced warm-up can take
	Occupants []Occupant  // of the space that is not free; at most maxOccupants, largest first

	Allocation disk.Allocation
	Seed       uint64 // for [disk.Pick]
	InMemory   bool   // the room is in memory, so objects use no inodes
}

// An Occupant is a directory whose data is in use.
type Occupant struct {
	URI   string
	Bytes int64
}

// A Room names maxOccupants directories, after merging them into no more than maxOccupantDirs.
const (
	maxOccupants    = 3
	maxOccupantDirs = 16
)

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

// Available returns the space that a warm-up of the given datasets may use in each cache directory. If the scan takes
// over ten seconds, Available extrapolates from the part that it has scanned.
func (s *Store) Available(ctx context.Context, datasets []evict.Dataset) []Room {
	layout := s.Policy.Layout
	s.recountPins(ctx)
	holders := make(holdings)
	defer s.Policy.setHoldings(holders) // the warm-up may be about to evict
	if s.diskless() {
		room := MemoryRoom(s.MemoryBytes, layout.BlockBytes)
		count := s.newOccupancy(room, datasets, holders)
		_, _ = s.walk(ctx, nil, count.add) // nothing can fail in memory
		return []Room{count.result(1)}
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
		rooms[i].Free = d.Warmable()
		rooms[i] = s.newOccupancy(rooms[i], datasets, holders).scan(ctx, d)
		cancel()
	}
	return rooms
}

// recountPins scans a small cache, so that data that has just outgrown a user's pin no longer counts as pinned.
func (s *Store) recountPins(ctx context.Context) {
	if len(s.Policy.Registry.UserPins()) == 0 || s.isLarge() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, recountTimeout)
	defer cancel()
	s.scan(ctx, new(atomic.Int64))
}

// RetainsOtherThan reports whether data outside ds is protected or pinned. [Store.Available] finds out how much space
// that data takes, but must scan the disks to do so.
func (r *Registry) RetainsOtherThan(ds evict.Dataset) bool {
	return slices.ContainsFunc(r.view.Load().table, func(u evict.Use) bool {
		retained := u.Pinned || (u.IdleSince == 0 && u.Policy == evict.Epoch)
		return retained && !ds.Contains(u.Dataset)
	})
}

// An occupancy counts the data in a room that a warm-up of some datasets may not evict without force.
type occupancy struct {
	store    *Store
	empty    Room // as if it held no such data
	datasets []evict.Dataset

	total, mounted disk.Amount
	selected       disk.Amount // held by the datasets, and not part of total
	evictable      disk.Amount // held by other data that is not part of total
	dirs           *UsageCounter
	holders        holdings // of total
}

func (s *Store) newOccupancy(empty Room, datasets []evict.Dataset, holders holdings) *occupancy {
	return &occupancy{
		store: s, empty: empty, datasets: datasets, dirs: NewUsageCounter(maxOccupantDirs), holders: holders,
	}
}

// scan counts the objects in d, and returns the room that they leave. It extrapolates if the scan ends early.
func (c *occupancy) scan(ctx context.Context, d *disk.Dir) Room {
	var scanned int64
	err := d.Each(ctx, func(e disk.Entry) error {
		scanned += e.Bytes
		if !e.Owned {
			return nil
		}
		return c.add(c.store.storedOnDisk(e))
	})
	if used, _ := d.Usage(); err != nil && scanned > 0 && used > scanned {
		return c.result(float64(used) / float64(scanned))
	}
	return c.result(1)
}

// add counts one object. It never fails.
func (c *occupancy) add(o storedObject) error {
	policy := c.store.Policy
	if slices.ContainsFunc(c.datasets, func(ds evict.Dataset) bool { return ds.MayCover(o.Object) }) {
		c.selected = c.selected.Plus(c.empty.Footprint(policy.Layout.Geometry, o.Object, o.bytes))
		return nil
	}
	class, _ := policy.Classify(o.Object, o.id)
	isProtected := class >= evict.Protected && evict.InUse(class, o.lastUse, policy.expiry())
	isHeldOpen := class >= evict.Recent && o.isOpen
	if !isProtected && !isHeldOpen {
		c.evictable = c.evictable.Plus(c.empty.Footprint(policy.Layout.Geometry, o.Object, o.bytes))
		return nil
	}
	bytes := c.store.bytesWhere(o, func(index uint32) bool {
		block := index * policy.Layout.BlocksPerChunk()
		return policy.Owns(o.Object, o.id, block) || policy.HandsOver(o.Object, o.id, block)
	})
	if bytes == 0 {
		return nil
	}
	space := c.empty.Footprint(policy.Layout.Geometry, o.Object, bytes)
	c.total = c.total.Plus(space)
	c.holders.add(policy.Registry.view.Load(), o.Object, bytes)
	if class == evict.Protected && !o.isOpen {
		c.mounted = c.mounted.Plus(space)
	}
	c.dirs.Add(DirUsage{Dir: evict.Dataset{Origin: o.Origin, Bucket: o.Bucket, Prefix: o.Key}, OwnedBytes: space.Bytes})
	return nil
}

// result returns the room that is left if the counted data is multiplied by factor.
func (c *occupancy) result(factor float64) Room {
	scale := func(n int64) int64 { return int64(float64(n) * factor) }
	room := c.empty
	room.Free = room.Free.Minus(disk.Amount{Bytes: scale(c.total.Bytes), Inodes: scale(c.total.Inodes)})
	room.Spare = room.Free
	if c.selected != (disk.Amount{}) { // their deleted files, if any, should go before other data
		held := c.selected.Plus(c.evictable)
		room.Spare = room.Free.Minus(disk.Amount{Bytes: scale(held.Bytes), Inodes: scale(held.Inodes)})
	}
	room.Mounted = disk.Amount{Bytes: scale(c.mounted.Bytes), Inodes: scale(c.mounted.Inodes)}
	dirs := c.dirs.Usage()
	slices.SortFunc(dirs, func(a, b DirUsage) int {
		return cmp.Or(cmp.Compare(b.OwnedBytes, a.OwnedBytes), Compare(a.Dir, b.Dir))
	})
	for _, dir := range dirs[:min(len(dirs), maxOccupants)] {
		room.Occupants = append(room.Occupants, Occupant{printable.String(URI(dir.Dir)), scale(dir.OwnedBytes)})
	}
	return room
}
