package disk

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// prefixes is the number of subdirectories of objects/, one for each first byte of an ID.
const prefixes = 256

// unlimitedInodes stands for the free inodes of a file system that does not count them.
const unlimitedInodes = math.MaxInt64 / 4

// A file of five or more extents needs a 4 KiB block for its extent tree. Charges leave that block out,
// and stat reports it only after writeback, so a fraction of the space is set aside for such blocks.
const (
	cachedExtentShare  = 1024 // enough for extents of 1 MiB, the default block size
	chargedExtentShare = 64   // enough for extents of 64 KiB, by which directory logs grow
)

// usage is the space of cached objects.
type usage struct {
	used       int64 // allocated bytes
	copies     int64 // the part of used that holds blocks this node does not own
	inodes     int64
	copyInodes int64 // the part of inodes that holds only such blocks
}

func (u usage) plus(v usage) usage {
	return usage{u.used + v.used, u.copies + v.copies, u.inodes + v.inodes, u.copyInodes + v.copyInodes}
}

func (u usage) minus(v usage) usage {
	return usage{u.used - v.used, u.copies - v.copies, u.inodes - v.inodes, u.copyInodes - v.copyInodes}
}

func (u usage) total() Amount  { return Amount{u.used, u.inodes} }
func (u usage) owned() Amount  { return Amount{u.used - u.copies, u.inodes - u.copyInodes} }
func (u usage) copied() Amount { return Amount{u.copies, u.copyInodes} }

// usageOf returns the usage of space that holds either only copies or none.
func usageOf(n Amount, copied bool) usage {
	if copied {
		return usage{n.Bytes, n.Bytes, n.Inodes, n.Inodes}
	}
	return usage{used: n.Bytes, inodes: n.Inodes}
}

// accounting tracks a directory's bytes and inodes, and admits writes.
//
//	|<------------------- size, or all space above the floor ------------------->|
//	| own files | charged files | owned blocks ->                | relay reserve |
//	                            |<------------------ capacity ------------------>|
//
// Owned blocks may use the capacity except for the relay reserve. Copies may use any free space, so
// a cache full of protected data can still relay. Copies that are on loan to the kernel cannot be
// evicted, so they reduce the space for owned blocks.
//
// After an unclean stop, usage is unknown until a walk completes. Meanwhile all used space on the
// file system is attributed to the cache, so the size is never exceeded.
type accounting struct {
	fs     FS
	cfg    *Config
	budget *budget.Budget // nil unless the directory holds charged files; see [Dir.SetBudget]

	mu          sync.Mutex
	byPrefix    [prefixes]usage
	sum         usage // total of byPrefix
	counted     bool  // byPrefix is accurate
	initialUsed int64 // file system usage at startup; used until counted
	grown       int64 // growth since startup
	orphaned    int64 // bytes a walk cannot see: unlinked open files
	reserved    usage // admitted and not yet written

	ownFiles map[string]int64 // bytes of subdirectories, state files and quarantined files, by path
	ownBytes int64            // total of ownFiles
	waiting  Amount           // charged to the budget and not yet admitted
	pinned   Amount           // as of the latest search for victims

	loans      map[chunk.ObjectID]*loan
	borrowers  map[string]*borrower // by tenant
	lent       Amount               // cached objects that are charged to the budget
	lentCopies Amount               // total of loan.copies, charged or not

	statfs      Space
	statfsAt    time.Time
	sinceStatfs Amount // allocated since statfsAt
	forcedBytes int64  // extra bytes to free after ENOSPC

	walking int                      // prefix that a walk is counting, or -1
	touched map[chunk.ObjectID]usage // current usage of objects changed during that walk
}

// refresh updates statfs. mu must be held.
func (l *accounting) refresh() error {
	space, err := l.fs.Statfs(l.cfg.Path)
	if err != nil {
		return err
	}
	l.statfs = space
	l.statfsAt = time.Now()
	l.sinceStatfs = Amount{}
	return nil
}

// refreshIfOld updates statfs if it is older than spaceMaxAge or space was freed. mu must be held.
func (l *accounting) refreshIfOld() error {
	if time.Since(l.statfsAt) <= spaceMaxAge {
		return nil
	}
	return l.refresh()
}

// noteGrowth records a change in allocated space. Freed space counts only once statfs reports it,
// because a file may still be open. mu must be held.
func (l *accounting) noteGrowth(delta Amount) {
	l.sinceStatfs = l.sinceStatfs.Plus(Amount{max(0, delta.Bytes), max(0, delta.Inodes)})
	if delta.Bytes < 0 || delta.Inodes < 0 {
		l.statfsAt = time.Time{}
	}
}

// used returns an upper bound on the bytes of cached objects. mu must be held.
func (l *accounting) used() int64 {
	if l.counted {
		return l.sum.used + l.orphaned
	}
	return l.initialUsed + l.grown + l.orphaned
}

// owned returns an upper bound on the size of owned blocks. mu must be held.
func (l *accounting) owned() int64 { return l.used() - l.sum.copies }

// uncached returns the bytes of the directory that are set aside for other files than cached
// objects. mu must be held.
func (l *accounting) uncached() int64 {
	charged := l.charged().Bytes
	extentTrees := l.cfg.SizeBytes/cachedExtentShare + charged/chargedExtentShare
	return smallFilesBytes + l.ownBytes + charged + extentTrees
}

// aboveFloor returns the file system's free space above the floors. It is negative below them. mu
// must be held.
func (l *accounting) aboveFloor() Amount { return l.statfs.Above(l.cfg.Floor).Minus(l.sinceStatfs) }

// capacity returns the maximum bytes of cached objects. mu must be held.
func (l *accounting) capacity() int64 {
	room := l.used() + max(0, l.aboveFloor().Bytes)
	if l.cfg.SizeBytes > 0 {
		return max(0, min(l.cfg.SizeBytes-l.uncached(), room))
	}
	return room
}

// inodeCapacity returns the maximum inodes of cached objects. mu must be held.
func (l *accounting) inodeCapacity() int64 { return l.sum.inodes + max(0, l.aboveFloor().Inodes) }

// The relay reserve is 5% of a large directory and at least 16 GiB, a few seconds of broadcast.
// Directories under 16 GiB reserve 1/64. Between 16 and 128 GiB the reserve is interpolated so that
// owned capacity never shrinks as the directory grows. It always includes 5% of the inodes.
const (
	relayShare      = 20
	minRelayBytes   = 16 << 30
	smallRelayShare = 64
	smallRoomBytes  = 16 << 30
	growthShare     = (128<<30 - smallRoomBytes) / minRelayBytes // 1/7 of the excess over smallRoomBytes
)

// RelayBytes returns the default relay reserve for a directory of roomBytes.
func RelayBytes(roomBytes int64) int64 {
	small := max(roomBytes/smallRelayShare, (roomBytes-smallRoomBytes)/growthShare)
	return min(max(roomBytes/relayShare, minRelayBytes), small)
}

// relayReserve returns the relay reserve. Charged files do not reduce it. mu must be held.
func (l *accounting) relayReserve() Amount {
	charged := l.charged()
	room := l.capacity() + charged.Bytes
	reserve := Amount{RelayBytes(room), (l.inodeCapacity() + charged.Inodes) / relayShare}
	if l.cfg.RelayBytes > 0 {
		reserve.Bytes = min(l.cfg.RelayBytes, room/2)
	}
	return reserve
}

// ownedLimit returns the space that owned blocks may use. mu must be held.
func (l *accounting) ownedLimit() Amount {
	return Amount{l.capacity(), l.inodeCapacity()}.Minus(l.relayReserve())
}

// free returns the space that can be allocated without eviction. It is negative if a limit is
// exceeded. mu must be held.
func (l *accounting) free() Amount {
	free := l.aboveFloor()
	if l.cfg.SizeBytes > 0 {
		free.Bytes = min(free.Bytes, l.cfg.SizeBytes-l.uncached()-l.used())
	}
	return free
}

// evictableCopies returns the space of the copies that are not on loan. mu must be held.
func (l *accounting) evictableCopies() Amount {
	n := l.sum.copied().Minus(l.lentCopies)
	return Amount{max(0, n.Bytes), max(0, n.Inodes)} // sum is incomplete until counted
}

// freeForOwned returns how much owned blocks can grow if copies are evicted. mu must be held.
func (l *accounting) freeForOwned() Amount {
	return l.free().Plus(l.evictableCopies()).Minus(l.relayReserve())
}

// admit returns the reason why n cannot be allocated now, or nil. mu must be held.
func (l *accounting) admit(n Amount) *RejectError {
	need := l.reserved.total().Plus(n)
	if l.cfg.SizeBytes > 0 && l.uncached()+l.used()+need.Bytes > l.cfg.SizeBytes {
		return plainRejects[RejectSize]
	}
	if !l.aboveFloor().Covers(need) {
		l.statfsAt = time.Time{} // others may have freed space
	}
	if err := l.refreshIfOld(); err != nil {
		return rejectOf(err)
	}
	switch free := l.aboveFloor(); {
	case free.Bytes < need.Bytes:
		return plainRejects[RejectFloor]
	case n.Inodes > 0 && free.Inodes < need.Inodes:
		return plainRejects[RejectInodes]
	}
	return nil
}

// fitsOwned reports whether owned blocks may grow by n. mu must be held.
func (l *accounting) fitsOwned(n Amount) bool {
	free := l.freeForOwned().Minus(l.reserved.owned())
	return free.Bytes >= n.Bytes && (n.Inodes == 0 || free.Inodes >= n.Inodes)
}

// reserve admits n for a write and reports whether eviction should run. copied marks unowned
// blocks. It leaves room for the charged files that wait, which would otherwise lose the space that
// is freed for them. On success the caller must call unreserve.
func (l *accounting) reserve(n Amount, copied bool) (pressure bool, _ *RejectError) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if reject := l.admit(n.Plus(l.waiting)); reject != nil {
		return true, reject
	}
	if !copied && !l.fitsOwned(n) {
		return true, plainRejects[RejectSize]
	}
	l.reserved = l.reserved.plus(usageOf(n, copied))
	return l.excess(Amount{}).any(), nil
}

// reserveAhead is like reserve for a file that cannot be evicted, and reports whether n fits.
func (l *accounting) reserveAhead(n Amount) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.admit(n) != nil {
		return false
	}
	l.reserved = l.reserved.plus(usageOf(n, true))
	return true
}

func (l *accounting) unreserve(n Amount, copied bool) {
	l.mu.Lock()
	l.reserved = l.reserved.minus(usageOf(n, copied))
	l.mu.Unlock()
}

// hasRoomForOwned reports whether owned blocks may grow by n.
func (l *accounting) hasRoomForOwned(n Amount) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_ = l.refreshIfOld() // on error, use the previous value
	return l.counted && l.fitsOwned(n)
}

// lacksRoomForOwned reports whether n cannot be added to the owned blocks that are on the disk. It
// ignores reservations, which overestimate.
func (l *accounting) lacksRoomForOwned(n Amount) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_ = l.refreshIfOld() // on error, use the previous value
	return l.counted && !l.freeForOwned().Covers(n)
}

// change records a change in an object's usage.
func (l *accounting) change(id chunk.ObjectID, now, before usage) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := int(id[0])
	delta := now.minus(before)
	l.byPrefix[p] = l.byPrefix[p].plus(delta)
	l.sum = l.sum.plus(delta)
	l.grown += delta.used
	l.noteGrowth(delta.total())
	l.updateLoan(id, now)
	if l.walking == p {
		l.touched[id] = now
	}
}

// orphan adds n, which may be negative, to the bytes that walks cannot see.
func (l *accounting) orphan(n int64) {
	l.mu.Lock()
	l.orphaned += n
	l.mu.Unlock()
}

// noSpace records that an admitted write failed for lack of space.
func (l *accounting) noSpace() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.forcedBytes = l.slack().Bytes
	l.statfsAt = time.Time{}
}

// beginCount starts recounting a prefix. Changes made before endCount override the walk's results.
func (l *accounting) beginCount(prefix int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.walking = prefix
	l.touched = make(map[chunk.ObjectID]usage)
}

func (l *accounting) endCount(seen map[chunk.ObjectID]usage) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if seen != nil {
		for id, used := range l.touched {
			seen[id] = used
		}
		var sum usage
		for id, used := range seen {
			sum = sum.plus(used)
			l.updateLoan(id, used)
		}
		l.sum = l.sum.plus(sum.minus(l.byPrefix[l.walking]))
		l.byPrefix[l.walking] = sum
	}
	l.walking, l.touched = -1, nil
}

// allCounted ends the initial count. IDs are uniform, so each unreadable prefix is estimated as the
// largest readable one, capped by the file system's usage.
func (l *accounting) allCounted(unread []int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.counted {
		return // unreadable prefixes keep their previous counts
	}
	l.counted = true
	var largest usage
	for p, n := range l.byPrefix {
		if n.used > largest.used && !slices.Contains(unread, p) {
			largest = n
		}
	}
	for _, p := range unread {
		l.sum = l.sum.minus(l.byPrefix[p])
		guess := largest
		guess.used = min(guess.used, max(0, l.initialUsed+l.grown-l.sum.used))
		guess.copies = min(guess.copies, guess.used)
		l.byPrefix[p] = guess
		l.sum = l.sum.plus(guess)
	}
}

func (l *accounting) exact() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counted
}

// allocation returns how the directory's file system allocates space.
func (l *accounting) allocation() Allocation {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.statfs.Allocation()
}
