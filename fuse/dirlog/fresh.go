package dirlog

import (
	"strings"
	"sync/atomic"
	"time"
	"unsafe"
)

// The ticks of loaded records whose verification time is unknown. Both have expired in every mode.
const (
	longAgo       = 1
	sinceCreation = 2 // the time is no earlier than the creation of the log
)

// verificationFlags returns the record flags from which the next process can estimate a verification time.
func (s *Store) verificationFlags(verified uint32) uint8 {
	switch {
	case verified == 0:
		return flagUnverified
	case verified == sinceCreation || verified >= s.ticks(s.created):
		return flagRecent
	}
	return 0
}

// LongAgo returns the earliest verification time that the store can represent. It is more than a year in the past.
func (s *Store) LongAgo() time.Time { return s.firstTick }

// RoundUp rounds t up to the next verification time that the store can represent; see [TimeResolution]. If a record's
// verification time is not before RoundUp(t), the record was certainly verified at t or later.
func (s *Store) RoundUp(t time.Time) time.Time {
	return s.firstTick.Add((t.Sub(s.firstTick) + TimeResolution - 1).Truncate(TimeResolution))
}

// NoteChange records when a logged change happened at the origin. The argument is an upper bound on that time. The log
// keeps only the latest such time, which the next process can read with [Store.LastChange].
func (s *Store) NoteChange(by time.Time) {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	seconds := uint32(by.Unix() + 1)
	if seconds <= s.lastChange || s.lost {
		return
	}
	s.lastChange = seconds
	if s.touch(s.head, 0, headerBytes) == nil { // otherwise the log falls back to memory
		atomic.StoreUint32((*uint32)(unsafe.Pointer(&s.head.mem[offChange])), seconds)
	}
}

// LastChange returns an upper bound on the times that were passed to [Store.NoteChange]. The result is capped at now.
func (s *Store) LastChange(now time.Time) time.Time {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	noted := time.Unix(int64(s.lastChange), 0)
	if s.lost || noted.After(now) {
		return now
	}
	return noted
}

// ConfirmPath records that d, and hence each of its ancestors, existed at the given
// time. It does not undo an invalidation.
func (d *Dir) ConfirmPath(at time.Time) {
	t := d.store.ticks(at)
	d.store.lock()
	defer d.store.unlock()
	for id := d.ID; ; {
		parent := d.store.owner(id)
		if parent == nil {
			return
		}
		row, _ := parent.row(uint32(id))
		if parent.verified[row] != 0 {
			parent.verified[row] = max(parent.verified[row], t)
		}
		id = parent.ID
	}
}

// Verified returns when a record was last confirmed by the origin, or the zero time.
func (d *Dir) Verified(index uint32) time.Time {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	row, ok := d.row(index)
	if !ok || d.verified[row] == 0 {
		return time.Time{}
	}
	return d.store.firstTick.Add(time.Duration(d.verified[row]-1) * TimeResolution)
}

// VerifiedNoEarlierThan is like [Dir.Verified], except for a record that a previous process verified at an unknown
// time. For such a record it returns the log's creation time, which is a lower bound. Use it to bound the age of a
// record, not to decide whether the record is fresh.
func (d *Dir) VerifiedNoEarlierThan(index uint32) time.Time {
	at := d.Verified(index)
	if d.store.ticks(at) == sinceCreation {
		return d.store.created
	}
	return at
}

// Invalidate marks all names that start with prefix as unverified. It also marks the listing as incomplete, and starts
// a new [Generation]. If prefix ends in a slash, it matches only the name before the slash. After an error, the
// invalidation may not survive a restart.
func (d *Dir) Invalidate(prefix string) error {
	d.store.lock()
	defer d.store.unlock()
	d.invalidateRecords(prefix)
	d.setListed(0)
	if len(d.offsets) == 0 {
		return nil
	}
	_, err := d.store.append(record{serial: d.Serial, kind: kindInvalidate, name: prefix})
	return err
}

// Expire marks one record as unverified, and reports whether that changed the record. It writes nothing to the log.
func (d *Dir) Expire(index uint32) bool {
	d.store.lock()
	defer d.store.unlock()
	row, ok := d.row(index)
	if !ok || d.verified[row] == 0 {
		return false
	}
	d.verified[row] = 0
	return true
}

func (d *Dir) invalidateRecords(prefix string) {
	d.generation++
	if prefix == "" {
		clear(d.verified)
		return
	}
	for i, off := range d.offsets {
		if strings.HasPrefix(string(d.store.view(off, false).Name)+"/", prefix) {
			d.verified[i] = 0
		}
	}
}

// Listed returns the time of the last complete listing, or the zero time.
func (d *Dir) Listed() time.Time {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	if d.listed == 0 {
		return time.Time{}
	}
	ns := atomic.LoadInt64(d.store.listedAt(d.listed))
	if ns == 0 {
		return time.Time{}
	}
	return time.Unix(0, ns)
}

// SetListed records the time of a complete listing. It returns [ErrNoMemory] if the budget is used
// up, and an error that matches [objstore.ErrChanged] if d was reclaimed.
func (d *Dir) SetListed(at time.Time) error {
	d.store.lock()
	defer d.store.unlock()
	if d.dropped {
		return errDropped
	}
	if d.listed != 0 {
		d.setListed(at.UnixNano())
		return nil
	}
	off, err := d.store.append(record{serial: d.Serial, kind: kindListed, time: at.UnixNano()})
	if err == nil {
		d.listed = off
	}
	return err
}

// setListed atomically updates the kindListed record, if any. The store must be locked.
func (d *Dir) setListed(ns int64) {
	if d.listed != 0 {
		atomic.StoreInt64(d.store.listedAt(d.listed), ns)
	}
}

// listedAt returns the time field of the kindListed record at off.
func (s *Store) listedAt(off int64) *int64 { return word(s.at(off), offTime) }

// trustListings marks loaded records, and the path to them, as verified at their directory's listing time. It discards
// times in the future, which result from clock changes.
func (s *Store) trustListings(now time.Time) {
	for _, d := range s.dirs {
		at := d.Listed()
		if at.After(now) {
			d.setListed(0)
		}
		if at.IsZero() || at.After(now) {
			continue
		}
		t := s.ticks(at)
		for i := range d.verified {
			d.verified[i] = max(d.verified[i], t)
		}
		if d.counts != (Counts{}) {
			d.ConfirmPath(at)
		}
	}
}

// ticks converts the time of a response, returning 0 if q is outdated. The store must be locked.
func (d *Dir) ticks(at time.Time, q Generation) uint32 {
	if q != d.generation {
		return 0
	}
	return d.store.ticks(at)
}

func (s *Store) ticks(at time.Time) uint32 {
	if at.Before(s.firstTick) {
		return 0
	}
	return uint32(at.Sub(s.firstTick)/TimeResolution) + 1
}
