package disk

import (
	"maps"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
)

// Opening an object does not count as a use, so that scans and status reports cannot change what is evicted. The time
// of the last use is the sidecar's mtime, and the [evict.Mark] is in its header. Both are written at close,
// and from time to time while the object is open.

// spentAgo backdates consumed copies so that they sort before all others but keep their relative order.
const spentAgo = 20 * 365 * 24 * time.Hour

// MarkRead records that a program reads the object now. hit says that the read was not the reason for caching it.
func (f *File) MarkRead(hit bool) {
	f.lastUse.Store(time.Now().UnixNano())
	if !hit || evict.Mark(f.mark.Swap(uint32(evict.Unmarked))) != evict.UnreadSave {
		return
	}
	if b := f.stored.Load(); b != nil {
		b.updateUsage()
	}
}

// LastRead returns when the object was last read or stored, in Unix nanoseconds.
func (f *File) LastRead() int64 { return undoBackdating(f.lastUse.Load()) }

// undoBackdating returns the real time of the last use. A consumed copy can become owned.
func undoBackdating(lastUse int64) int64 {
	if time.Since(time.Unix(0, lastUse)) >= spentAgo {
		return lastUse + int64(spentAgo)
	}
	return lastUse
}

// noteArrival records the use that brings blocks of the object.
func (f *File) noteArrival(a evict.Arrival) {
	switch a.Cause {
	case evict.Move:
		f.lastUse.Store(max(f.lastUse.Load(), a.LastRead))
	case evict.Save:
		f.MarkRead(false)
		if f.class() < evict.Reserved { // what later saves cannot replace must not fill their share
			f.mark.Store(uint32(evict.UnreadSave))
		}
	case evict.Read:
		f.MarkRead(false)
	default:
		f.MarkRead(true)
	}
}

// Keep treats the blocks that are present as if they had just arrived. Those that the node owns stop being copies, and
// leave the relay reserve if there is room.
func (f *File) Keep(a evict.Arrival) {
	f.noteArrival(a)
	if b := f.stored.Load(); b != nil {
		b.recount()
	}
}

// ReleaseConsumed is like Release, for a reader that has read the whole object. If the file holds only copies of other
// nodes' blocks, it is marked to be evicted before unread copies. It is not marked if it has overflow blocks, because
// this node owns those, and peers may still ask for them.
func (f *File) ReleaseConsumed() {
	if b := f.stored.Load(); b != nil && b.onlyCopies() && !b.hasOverflow() {
		f.lastUse.Store(time.Now().Add(-spentAgo).UnixNano())
	}
	f.Release()
}

// saveUse writes the mark and the time of the last use to the sidecar. File.mu must be held.
func (b *blockFile) saveUse() error {
	if mark := evict.Mark(b.f.mark.Load()); mark != b.savedMark {
		if _, err := b.meta.WriteAt([]byte{byte(mark)}, markOffset); err != nil {
			return err
		}
		b.savedMark = mark
	}
	return b.meta.SetTimes(time.Unix(0, b.f.lastUse.Load()))
}

// usesSavedPerProtection is how often within [Config.ProtectFor] the uses of open objects are saved.
const usesSavedPerProtection = 16

// saveUsesIfDue records the uses of the open objects. The busiest ones are never closed, and would look expired after
// a crash.
func (d *Dir) saveUsesIfDue() {
	if d.cfg.ProtectFor == 0 || time.Since(d.usesSavedAt) < d.cfg.ProtectFor/usesSavedPerProtection {
		return
	}
	d.usesSavedAt = time.Now()
	d.files.mu.Lock()
	files := slices.Collect(maps.Values(d.files.open))
	d.files.mu.Unlock()
	for _, f := range files {
		f.mu.Lock()
		if b := f.stored.Load(); b != nil && d.State() == Normal {
			_ = b.saveUse() // closing the object tries again
		}
		f.mu.Unlock()
	}
}
