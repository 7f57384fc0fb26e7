package disk

import (
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// prefixes is the number of subdirectories of objects/, one for each first byte of an ID.
const prefixes = 256

// usage is allocated space, in bytes.
type usage struct {
	used   int64 // total
	copies int64 // the part holding blocks this node does not own
}

func (u usage) plus(v usage) usage  { return usage{u.used + v.used, u.copies + v.copies} }
func (u usage) minus(v usage) usage { return usage{u.used - v.used, u.copies - v.copies} }

// accounting tracks a directory's space and admits writes.
//
// Owned blocks may use everything except the relay reserve. Copies may use any free space, so a
// cache full of protected data can still relay.
//
// After an unclean stop, usage is unknown until a walk completes. Meanwhile all used space on the
// file system is attributed to the cache, so the budget is never exceeded.
type accounting struct {
	fs         FS
	path       string
	budget     int64 // 0 is unlimited
	relayBytes int64 // 0 uses [RelayBytes]
	floor      int64
	inodes     int64 // minimum free inodes
	block      int64 // bytes

	mu          sync.Mutex
	byPrefix    [prefixes]usage
	sum         usage // total of byPrefix
	counted     bool  // byPrefix is accurate
	initialUsed int64 // file system usage at startup; used until counted
	grown       int64 // growth since startup
	orphaned    int64 // bytes a walk cannot see: unlinked open files
	reserved    usage // admitted and not yet written

	statfs      Space
	statfsAt    time.Time
	admitted    int64 // bytes admitted since statfsAt
	forcedBytes int64 // extra bytes to free after ENOSPC

	walking int                      // prefix that a walk is counting, or -1
	touched map[chunk.ObjectID]usage // current usage of objects changed during that walk
}

// refresh updates statfs. mu must be held.
func (l *accounting) refresh() error {
	space, err := l.fs.Statfs(l.path)
	if err != nil {
		return err
	}
	l.statfs, l.statfsAt, l.admitted = space, time.Now(), l.reserved.used
	return nil
}

// used returns an upper bound on the cache's size. mu must be held.
func (l *accounting) used() int64 {
	if l.counted {
		return l.sum.used + l.orphaned
	}
	return l.initialUsed + l.grown + l.orphaned
}

// The relay reserve is 5% of a large directory and at least 16 GiB, a few seconds of broadcast.
// Directories under 16 GiB reserve 1/64. Between 16 and 128 GiB the reserve is interpolated so that
// owned capacity never shrinks as the directory grows.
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

// relayReserve returns the size of the relay reserve. mu must be held.
func (l *accounting) relayReserve() int64 {
	room := l.capacity()
	if l.relayBytes > 0 {
		return min(l.relayBytes, room/2)
	}
	return RelayBytes(room)
}

// owned returns an upper bound on the size of owned blocks. mu must be held.
func (l *accounting) owned() int64 { return l.used() - l.sum.copies }

// reserve admits n bytes and the given number of new files, and reports whether eviction should
// run. copied marks unowned bytes. On success the caller must call unreserve.
func (l *accounting) reserve(n, files int64, copied bool) (pressure bool, _ *RejectError) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.budget > 0 && l.used()+l.reserved.used+n > l.budget {
		return true, plainRejects[RejectBudget]
	}
	free := l.statfs.FreeBytes - l.admitted - n
	lowInodes := l.statfs.Inodes > 0 && l.statfs.FreeInodes-files < l.inodes
	if free < l.floor || lowInodes || time.Since(l.statfsAt) > spaceMaxAge {
		if err := l.refresh(); err != nil {
			return false, rejectOf(err)
		}
	}
	switch {
	case l.statfs.FreeBytes-l.admitted-n < l.floor:
		return true, plainRejects[RejectFloor]
	case files > 0 && l.statfs.Inodes > 0 && l.statfs.FreeInodes-files < l.inodes:
		return true, plainRejects[RejectInodes]
	case !copied && l.owned()+l.reserved.used-l.reserved.copies+n > l.capacity()-l.relayReserve():
		return true, plainRejects[RejectBudget]
	}
	l.reserved = l.reserved.plus(reservation(n, copied))
	l.admitted += n
	l.statfs.FreeInodes -= files
	return l.excess().any(), nil
}

// hasRoomForOwned reports whether n bytes of copies can be reclassified as owned.
func (l *accounting) hasRoomForOwned(n int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counted && l.owned()+l.reserved.used-l.reserved.copies+n <= l.capacity()-l.relayReserve()
}

// overOwnedLimit reports whether owned blocks extend into the relay reserve.
func (l *accounting) overOwnedLimit() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counted && l.owned() > l.capacity()-l.relayReserve()
}

func reservation(n int64, copied bool) usage {
	if copied {
		return usage{n, n}
	}
	return usage{n, 0}
}

func (l *accounting) unreserve(n int64, copied bool) {
	l.mu.Lock()
	l.reserved = l.reserved.minus(reservation(n, copied))
	l.mu.Unlock()
}

// change records a change in an object's usage.
func (l *accounting) change(id chunk.ObjectID, now, before usage) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p, delta := int(id[0]), now.minus(before)
	l.byPrefix[p] = l.byPrefix[p].plus(delta)
	l.sum = l.sum.plus(delta)
	l.grown += delta.used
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
	l.forcedBytes = l.slack()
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
		for _, used := range seen {
			sum = sum.plus(used)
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
		if rest := max(0, l.initialUsed+l.grown-l.sum.used); guess.used > rest {
			guess = usage{rest, min(rest, guess.copies)}
		}
		l.byPrefix[p] = guess
		l.sum = l.sum.plus(guess)
	}
}

func (l *accounting) exact() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counted
}

// capacity returns the maximum size of the cache. mu must be held.
func (l *accounting) capacity() int64 {
	room := l.used() + max(0, l.statfs.FreeBytes-l.admitted-l.floor)
	if l.budget > 0 {
		return min(l.budget, room)
	}
	return room
}

func (l *accounting) usage() (used, budget int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	_ = l.refresh() // on error, use the previous value
	return l.used(), l.capacity()
}

// slack returns the headroom below a limit at which eviction starts.
func (l *accounting) slack() int64 {
	room := l.capacity()
	return min(max(room/slackShare, minSlackBlocks*l.block), room/8, maxSlackBytes)
}

// demand is the amount to evict.
type demand struct {
	copies int64 // bytes of copies
	owned  int64 // bytes of owned blocks
	bytes  int64 // bytes of either kind; the file system is nearly full
	files  int64 // inodes
}

func (d demand) any() bool { return d.copies > 0 || d.owned > 0 || d.bytes > 0 || d.files > 0 }

// wants reports whether evicting the given kind of victim would relieve the shortage.
func (d demand) wants(kind int) bool {
	if kind == ofCopies {
		return d.copies > 0 || d.bytes > 0 || d.files > 0
	}
	return d.owned > 0 || d.bytes > 0 || d.files > 0
}

// less returns the demand that remains after an eviction.
func (d demand) less(kind int, freed, files int64) demand {
	d.bytes, d.files = d.bytes-freed, d.files-files
	if kind == ofCopies {
		d.copies -= freed
	} else {
		d.owned -= freed
	}
	return d
}

// excess returns the amount to evict. Eviction starts one slack below a limit and stops at two, so
// it runs in batches. mu must be held.
func (l *accounting) excess() (d demand) {
	if !l.counted {
		return d
	}
	slack, reserve := l.slack(), l.relayReserve()
	d.bytes = l.forcedBytes
	if short := l.floor + slack - (l.statfs.FreeBytes - l.admitted); short > 0 {
		d.bytes = max(d.bytes, short+slack)
	}
	d.bytes = min(d.bytes, l.used())
	owned := l.owned() + l.reserved.used - l.reserved.copies
	if over := owned + slack - (l.capacity() - reserve); over > 0 {
		d.owned = min(over+slack, l.owned())
	}
	// Use less slack when copies occupy only the relay reserve.
	if l.sum.copies <= reserve {
		slack = max(l.block, min(slack, reserve/4))
	}
	if over := l.used() + l.reserved.used + slack - l.capacity(); over > 0 {
		d.copies = min(over+slack, l.sum.copies)
	}
	return d
}

// pressure refreshes statfs and returns the amount to evict.
func (l *accounting) pressure() demand {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.refresh(); err != nil || !l.counted {
		return demand{}
	}
	d := l.excess()
	if l.statfs.Inodes > 0 && l.statfs.FreeInodes < l.inodes+minFreeInodes {
		d.files = l.inodes + 2*minFreeInodes - l.statfs.FreeInodes
	}
	l.forcedBytes = 0
	return d
}

// minFreeInodes is how many inodes above the floor eviction keeps free.
const minFreeInodes = 64
