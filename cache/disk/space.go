package disk

import (
	"cmp"
	"math"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// unlimitedInodes stands for the free inodes of a file system that does not count them.
const unlimitedInodes = math.MaxInt64 / 4

// Watermarks; see [levels].
const (
	slackShare      = 32 // eviction starts when 1/32 of the capacity is free
	maxSlackBytes   = 4 << 30
	minSlackBlocks  = 16 // minimum slack, unless the capacity is tiny
	inodeSlackShare = 64 // two slacks fit in the relay reserve
	maxSlackInodes  = 64 << 10
	minMarginBlocks = 4  // in a tiny directory, the files of a new mount must not displace mounted data
	toleranceShare  = 50 // open objects and pins stay until a limit is missed by 2%

	// Expired data may belong to a job with long epochs, so only 1/8 of the slack is freed ahead at its cost.
	expiredSlackShare = 8
)

// usage is the space of cached objects.
type usage struct {
	total  Amount
	copies Amount // the part of total that holds blocks of other nodes, and overflow

	unreadSaveBytes int64 // the owned bytes of objects with the mark [evict.UnreadSave]
}

func (u usage) plus(v usage) usage {
	return usage{u.total.Plus(v.total), u.copies.Plus(v.copies), u.unreadSaveBytes + v.unreadSaveBytes}
}

func (u usage) minus(v usage) usage {
	return usage{u.total.Minus(v.total), u.copies.Minus(v.copies), u.unreadSaveBytes - v.unreadSaveBytes}
}

func (u usage) owned() Amount { return u.total.Minus(u.copies) }

// marked returns the usage of one object that has the given mark.
func (u usage) marked(mark evict.Mark) usage {
	if mark == evict.UnreadSave {
		u.unreadSaveBytes = u.owned().Bytes
	}
	return u
}

// usageOf returns the usage of space that holds either only copies or none.
func usageOf(n Amount, copied bool) usage {
	if copied {
		return usage{total: n, copies: n}
	}
	return usage{total: n}
}

// A gauge measures how full a directory is: against the floor with statfs, and against the size with
// a running total, which every walk of the directory corrects.
type gauge struct {
	fs     FS
	cfg    *Config
	budget *budget.Budget // nil unless the directory holds charged files; see [Dir.SetBudget]

	mu        sync.Mutex
	cached    usage
	counted   bool  // false while cached is only an upper bound; see loadUsage
	estimated bool  // cached lacks the last changes before an unclean stop
	walk      *walk // in progress, or nil; set only by the holder of reclaimer.turn
	large     largeSet
	reserved  usage         // admitted and not yet written
	waiting   Amount        // charged to the budget and not yet admitted
	pinned    Amount        // as of the latest walk
	intended  int64         // bytes; see [Dir.ShrunkFrom]
	subdirs   map[byte]bool // the prefixes that this run has used

	earmark     int64 // bytes; see earmarkTime
	earmarkUsed time.Time

	linked map[chunk.ObjectID]linkedFile

	loans map[chunk.ObjectID]*loan
	lent  usage // total of the loans that are not pinned

	statfs      Space
	statfsAt    time.Time
	sinceStatfs Amount // allocated since statfsAt
}

// levels is a reading of a gauge. It is the basis of every decision to admit or evict.
//
//	|<-------------- size, or all space above the floor --------------->|
//	| other files | owned blocks ->            | slack |  relay reserve | tolerance
//	              |<-------------------- capacity --------------------->|
//
// Copies may use any free space, and owned blocks all but the relay reserve.
type levels struct {
	cached, reserved, lent usage
	pinned, charged        Amount
	waiting                Amount
	counted, estimated     bool

	otherBytes    int64 // state files and the quarantine are small, and left out
	intendedBytes int64
	earmarkBytes  int64 // included in reserved
	aboveFloor    Amount
	free          Amount // below the size and above the floor; negative beyond either
	freeForOwned  Amount // once the copies are evicted
	freeForSaves  Amount // like free, with the floor for charged files
	capacity      Amount
	relayReserve  Amount
	slack         Amount // eviction starts when less is free, and ends when twice as much is
	overLimit     bool   // by more than the tolerance
}

// ownedLimit returns the space that owned blocks may use.
func (l levels) ownedLimit() Amount { return l.capacity.Minus(l.relayReserve) }

// fitsOwned reports whether owned blocks may grow by n.
func (l levels) fitsOwned(n Amount) bool { return l.freeForOwned.Minus(l.reserved.owned()).fits(n) }

// admit returns the reason why n cannot be allocated now, or nil.
func (l levels) admit(n Amount) *RejectError {
	aboveFloor := l.aboveFloor.Minus(l.reserved.total)
	switch {
	case l.free.Minus(l.reserved.total).fits(n):
		return nil
	case aboveFloor.fits(n):
		return plainRejects[RejectSize]
	case aboveFloor.Bytes < n.Bytes:
		return plainRejects[RejectFloor]
	}
	return plainRejects[RejectInodes]
}

// read returns the current levels.
func (g *gauge) read() levels {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.readLocked()
}

func (g *gauge) readLocked() levels {
	if time.Since(g.statfsAt) > statfsMaxAge {
		_ = g.refresh() // on error, use the previous value
	}
	l := levels{cached: g.cached, reserved: g.reserved, lent: g.lent, pinned: g.pinned, counted: g.counted}
	l.earmarkBytes = g.earmarked()
	l.reserved.total.Bytes += l.earmarkBytes
	l.waiting = g.waiting
	l.estimated = g.estimated
	l.charged = g.charged()
	subdirBytes := max(int64(len(g.subdirs))*g.statfs.Allocation().UnitBytes, l.cached.total.Inodes*nameBytes)
	l.otherBytes = subdirBytes + l.charged.Bytes
	l.aboveFloor = g.statfs.Above(g.cfg.Floor).Minus(g.sinceStatfs)
	l.free = l.aboveFloor
	floor := g.statfs.Above(Floor{}).Minus(g.statfs.Above(g.cfg.Floor))
	l.freeForSaves = g.statfs.Above(g.cfg.Floor.ForSaves()).Minus(g.sinceStatfs)
	betweenFloors := l.charged.atLeast(Amount{}).atMost(l.freeForSaves.Minus(l.aboveFloor)) // displaces no pins
	l.overLimit = !l.aboveFloor.Plus(betweenFloors).Plus(floor.divide(toleranceShare)).Covers(Amount{})
	if size := g.cfg.SizeBytes; size > 0 {
		belowSize := size - l.otherBytes - l.cached.total.Bytes
		l.free.Bytes = min(l.free.Bytes, belowSize)
		l.freeForSaves.Bytes = min(l.freeForSaves.Bytes, belowSize)
		l.overLimit = l.overLimit || belowSize < -size/toleranceShare
	}
	l.capacity = l.cached.total.Plus(l.free).atLeast(Amount{})
	if g.intended == 0 && g.counted {
		g.intended = cmp.Or(g.cfg.SizeBytes, l.capacity.Bytes+l.otherBytes)
	}
	l.intendedBytes = g.intended

	room := l.capacity.Plus(l.charged) // charged files do not reduce the relay reserve
	l.relayReserve = Amount{RelayBytes(room.Bytes), room.Inodes / relayShare}
	if g.cfg.RelayBytes > 0 {
		l.relayReserve.Bytes = min(g.cfg.RelayBytes, room.Bytes/2)
	}
	evictableCopies := l.cached.copies.Minus(l.lent.copies).atLeast(Amount{})
	l.freeForOwned = l.free.Plus(evictableCopies).Minus(l.relayReserve)
	bytes := l.capacity.Bytes
	l.slack.Bytes = min(max(bytes/slackShare, minSlackBlocks*g.cfg.Geometry.BlockBytes), bytes/8, maxSlackBytes)
	l.slack.Inodes = min(max(l.capacity.Inodes/inodeSlackShare, newObjectInodes), maxSlackInodes)
	return l
}

// refresh updates statfs. mu must be held.
func (g *gauge) refresh() error {
	space, err := g.fs.Statfs(g.cfg.Path)
	g.statfsAt = time.Now()
	if err != nil {
		return err
	}
	g.statfs = space
	g.sinceStatfs = Amount{}
	return nil
}

// expire makes the next reading call statfs.
func (g *gauge) expire() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.statfsAt = time.Time{}
}

// noteGrowth records a change in allocated space. Freed space counts only once statfs reports it,
// because a file may still be open. mu must be held.
func (g *gauge) noteGrowth(delta Amount) {
	g.sinceStatfs = g.sinceStatfs.Plus(delta.atLeast(Amount{}))
	if !delta.Covers(Amount{}) {
		g.statfsAt = time.Time{}
	}
}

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

// RelayBytes returns the default size of the relay reserve for a directory of size roomBytes; see [Config.RelayBytes].
func RelayBytes(roomBytes int64) int64 {
	small := max(roomBytes/smallRelayShare, (roomBytes-smallRoomBytes)/growthShare)
	return min(max(roomBytes/relayShare, minRelayBytes), small)
}

// reserve admits a write and reports whether eviction should run. It leaves room for the charged
// files that wait, which would otherwise lose the space that is freed for them. On success the
// caller must call unreserve.
func (g *gauge) reserve(n usage) (pressure bool, _ *RejectError) { return g.reserveFor(n, false) }

// reserveFor is like reserve, and lets a repeated download use earmarked space.
func (g *gauge) reserveFor(n usage, isRepeat bool) (pressure bool, _ *RejectError) {
	g.mu.Lock()
	defer g.mu.Unlock()
	l := g.readLocked()
	if isRepeat {
		l = l.withoutEarmark()
	}
	if reject := l.admit(n.total.Plus(g.waiting)); reject != nil {
		return true, reject
	}
	if n.owned().positive() && !l.fitsOwned(n.owned()) {
		return true, plainRejects[RejectSize]
	}
	g.reserved = g.reserved.plus(n)
	return !l.free.atMost(l.freeForOwned).Minus(g.reserved.total).Covers(l.slack), nil
}

func (g *gauge) unreserve(n usage) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.reserved = g.reserved.minus(n)
}

// change records a change in an object's usage.
func (g *gauge) change(id chunk.ObjectID, now, before usage) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delta := now.minus(before)
	g.cached = g.cached.plus(delta)
	g.noteGrowth(delta.total)
	if !g.subdirs[id[0]] {
		g.subdirs[id[0]] = true
		g.statfsAt = time.Time{}
	}
	g.large.update(id, now.total.Bytes)
	if now == (usage{}) {
		delete(g.linked, id)
	}
	if g.walk != nil {
		g.walk.change(id, now, delta)
	}
	if n := g.loans[id]; n != nil {
		g.updateLoan(n, now, n.pinned)
	}
}

// allocation returns how the directory's file system allocates space.
func (g *gauge) allocation() Allocation {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.statfs.Allocation()
}
