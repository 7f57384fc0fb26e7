package namespace

import (
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
)

// evidence is what a mount's earlier knowledge of a name proves about a new record.
type evidence uint8

const (
	noEvidence   evidence = iota // the object may be new, or may have been there for years
	wasMissing                   // it has been created
	wasDifferent                 // it has been overwritten, or created again after a removal
)

// put stores the entry e from a response with the time at, like [dirlog.Dir.Put]. d.mu must be held.
//
// It also decides whether e is a change. Suppose that a writer updates data.bin and then index.json, and that e is the
// new index.json. A program that sees it must no longer get the cached data.bin. So put adds e to the hidden changes of
// d, and [source.reveal] expires all older metadata before a program sees one of those. To miss a change would give a
// program stale data, whereas a false one only costs requests.
func (s *source) put(d *directory, e tree.Entry, at time.Time, gen dirlog.Generation) (uint32, error) {
	previous, hadRecord := d.log.Find(e.Name)
	index, added, err := d.log.Put(e, at, gen)
	if !added { // e is already recorded or is outdated, or Put has failed
		return index, err
	}
	if !s.changes.enabled { // the mount relies on TTLs alone, or its content is fixed
		return index, nil
	}
	mark := s.changes.current()

	// Some listings have no ETags. A later lookup then adds a second record for the same version of the file.
	onlyAddsETag := hadRecord && lacksOnlyETag(d.log.View(previous, false), e)
	if !onlyAddsETag {
		d.noteIfLate(index, at, mark)
	}

	// Samples, such as 000123.jpg, are recognized by how many there are. Count each name once, change or not.
	record := d.log.View(index, false)
	mayBeSample := e.Kind == tree.File && s.mayBeSample(record)
	if mayBeSample && !hadRecord {
		s.samples.count(record.Name)
	}

	proof := noEvidence
	switch {
	case onlyAddsETag: // programs now get the new record, so it inherits a change that none of them has seen
		proof = d.history.unseenChange(previous)
	case hadRecord:
		proof = wasDifferent
	case d.history.allKnown: // a complete listing lacked the name
		proof = wasMissing
	case s.missing.Contains(missingKey{d.log, gen, e.Name}): // a lookup of the name has failed
		proof = wasMissing
	}
	happenedBy, isChange := s.dateChange(e, proof, mark)
	if !isChange {
		return index, nil
	}

	// A growing dataset gains samples all the time, and nothing would stay cached if listing one expired the mount's
	// metadata. New samples therefore wait in a batch until one is opened. An overwritten one is an ordinary change.
	if mayBeSample && proof != wasDifferent {
		s.addChange(d, &d.history.batchAt(at, index).hiddenChanges, index, e.Name, happenedBy)
	} else {
		s.addChange(d, d.history.hiddenFrom(index), index, e.Name, happenedBy)
	}
	return index, nil
}

// putLocking is like put, but takes d.mu.
func (s *source) putLocking(d *directory, e tree.Entry, at time.Time, gen dirlog.Generation) (uint32, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return s.put(d, e, at, gen)
}

func lacksOnlyETag(old dirlog.View, e tree.Entry) bool { return old.NoETag && old.Size == e.Size }

// unseenChange returns the evidence with which put hides a new record in the same way as the one at index.
func (h *history) unseenChange(index uint32) evidence {
	switch {
	case h.hides(index):
		return wasDifferent
	case h.batchOf(index) != nil:
		return wasMissing
	}
	return noEvidence
}

// dateChange reports whether e counts as a change, and returns a time by which that change had happened.
func (s *source) dateChange(e tree.Entry, proof evidence, mark *watermark) (happenedBy time.Time, isChange bool) {
	now := time.Now()
	if proof != noEvidence {
		return now, true // it may have happened at any time since the earlier response
	}
	// Only the modification time can tell, and a directory has none that could be trusted.
	if e.Kind != tree.File {
		return time.Time{}, false
	}
	written := s.changes.writtenBy(e.ModTime)
	return written, !mark.covers(written, now, s.maxAge.entry)
}

// covers reports whether all metadata from before a write has expired, so that the write need not count as a change.
func (w *watermark) covers(written, now time.Time, ttl time.Duration) bool {
	expiredInMount := !written.After(w.others)
	// Just after the watermark has risen, the kernel still has entries from before it, but none older than ttl.
	kernelLags := now.Before(w.settles) && now.Sub(written) < ttl
	return expiredInMount && !kernelLags
}

// noteIfLate handles a record whose response, with the time at, is older than the watermark. The name may have been
// deleted since then, and must not return to a newer listing that rightly lacks it. d.mu must be held.
func (d *directory) noteIfLate(index uint32, at time.Time, mark *watermark) {
	if !at.Before(mark.at) {
		return
	}
	d.history.late.set(index) // a running listing then checks the record's time; see isNewerThan
	if !d.listed.Before(mark.at) {
		d.listed = mark.at.Add(-time.Nanosecond) // a finished one expires
	}
}
