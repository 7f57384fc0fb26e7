package dirlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"time"
)

var errDamaged = errors.New("damaged record")

// load maps the log and replays it.
func (s *Store) load(identity string, now time.Time) error {
	start, err := s.loadHead(identity)
	if err != nil {
		return err
	}
	if err := s.mapLog(start); err != nil {
		return err
	}
	l := loader{s: s, dropped: make(map[uint32]bool)}
	for i, g := range *s.segments.Load() {
		s.end = int64(i) * segmentBytes
		if err := l.replay(g); err != nil {
			return fmt.Errorf("at byte %d: %w", s.end, err)
		}
	}
	if s.byNode[RootID] == nil {
		return errDamaged
	}
	s.trustListings(now)
	s.clearTail()
	return nil
}

// loadHead verifies the identity record and returns the position of the log's first segment.
func (s *Store) loadHead(identity string) (start int64, err error) {
	head := &segment{file: s.file, onDisk: true}
	if s.file == nil {
		head = &segment{file: s.spill.File, offset: s.spill.Offset}
	}
	if head.file == nil {
		return 0, fmt.Errorf("empty log: %w", errDamaged)
	}
	r, err := readIdentity(head.file, head.offset, identity)
	if err != nil {
		return 0, err
	}
	s.created = time.Unix(0, r.time)
	s.lastChange = r.serial
	if r.size == 0 {
		return head.position(), nil
	}
	if err := head.mmap(); err != nil {
		return 0, err
	}
	head.allocated = roundUp(r.length(), extentBytes)
	s.account(head).Force(head.allocated)
	s.head = head
	return int64(r.size), nil
}

// mapLog maps the segments from a position on.
func (s *Store) mapLog(start int64) (err error) {
	diskStart := start
	spillStart := s.spill.Offset
	if start&positionInSpill != 0 {
		diskStart = positionInSpill // beyond the end
		spillStart = start &^ positionInSpill
	}
	if diskStart < 0 || diskStart%segmentBytes != 0 || spillStart < s.spill.Offset {
		return errDamaged
	}
	if s.file != nil {
		s.nextOnDisk, err = s.mapFile(segment{file: s.file, onDisk: true}, diskStart)
	}
	if err == nil && s.spill.File != nil {
		s.nextInSpill, err = s.mapFile(segment{file: s.spill.File, offset: s.spill.Offset}, spillStart)
	}
	s.lost = s.file == nil || s.nextInSpill > s.spill.Offset
	if err == nil && s.head == nil {
		s.head = s.segmentAt(0)
	}
	return err
}

// mapFile maps a file's segments from offset start on, and returns the offset after the last.
// Earlier segments, from first on, were replaced by a copy; a crash may have left them allocated.
func (s *Store) mapFile(first segment, start int64) (next int64, err error) {
	info, err := first.file.Stat()
	if err != nil {
		return 0, err
	}
	size := info.Size()
	if size-start > 2*maxLogBytes {
		return 0, fmt.Errorf("%d bytes: %w", size, errDamaged)
	}
	from := first.offset
	if s.head != nil && s.head.file == first.file {
		from += s.head.allocated
	}
	if obsolete := min(start, size) - from; obsolete > 0 {
		_ = s.guardIO(&first, "shrink directory log", func() error { return punch(first.file, from, obsolete) })
	}
	segments := *s.segments.Load()
	defer s.segments.Store(&segments)
	for next = start; next < size; next += segmentBytes {
		g := &segment{file: first.file, offset: next, onDisk: first.onDisk, allocated: min(size-next, segmentBytes)}
		if err := g.mmap(); err != nil {
			return 0, err
		}
		s.account(g).Force(g.allocated)
		segments = append(segments, g)
	}
	return next, nil
}

// clearTail removes any partial record, since appends expect zeroed memory.
func (s *Store) clearTail() {
	off := s.end % segmentBytes
	if s.end/segmentBytes == int64(len(*s.segments.Load())) {
		return
	}
	g := s.segmentAt(s.end)
	if err := s.touch(g, off, g.allocated-off); err != nil {
		s.fallBack(err)
		s.abandon(g)
		return
	}
	clear(g.mem[off:g.allocated])
}

// A loader replays a log.
type loader struct {
	s       *Store
	dropped map[uint32]bool // serials of reclaimed directories
	aborted bool            // inside a copy that was never committed
}

// replay applies the records of g, which starts at s.end, up to the first incomplete one.
func (l *loader) replay(g *segment) error {
	s := l.s
	var first [recordAlign]byte // reading a hole through the mapping could fault
	if _, err := g.file.ReadAt(first[:], g.offset); err != nil || first == [recordAlign]byte{} {
		return err
	}
	for b := g.mem[:g.allocated]; len(b) >= headerBytes; {
		n := int(binary.LittleEndian.Uint32(b[offLength:]))
		if n == 0 {
			break
		}
		if !wellFormed(b) {
			return errDamaged
		}
		if err := l.apply(decode(b)); err != nil {
			return err
		}
		s.end += int64(n)
		b = b[n:]
	}
	return nil
}

// wellFormed reports whether b starts with a whole record.
func wellFormed(b []byte) bool {
	if len(b) < headerBytes {
		return false
	}
	n := int(binary.LittleEndian.Uint32(b[offLength:]))
	name := int(binary.LittleEndian.Uint16(b[offName:]))
	etag := int(binary.LittleEndian.Uint16(b[offETag:]))
	return n <= len(b) && n%recordAlign == 0 && headerBytes+name+etag <= n
}

// apply replays the record at s.end.
func (l *loader) apply(r record) error {
	s := l.s
	first := s.end == 0
	l.aborted = (r.kind == kindCopy && !first) || (l.aborted && r.flags&flagCopied != 0)
	d := s.dirs[r.serial]
	switch {
	case first && r.kind == kindIdentity:
	case first && r.kind == kindCopy:
		s.serial = uint32(r.size)
	case first:
		return errDamaged
	case l.aborted || l.dropped[r.serial]:
	case r.kind == kindSerial && d == nil:
		return l.applySerial(r)
	case d == nil:
		return errDamaged
	case r.isEntry():
		l.applyEntry(d, r)
	case r.kind == kindSkip && uint32(r.size) >= d.next:
		d.next = uint32(r.size)
	case r.kind == kindListed:
		d.listed = s.end
	case r.kind == kindInvalidate:
		d.invalidateRecords(r.name)
	default:
		return errDamaged
	}
	return nil
}

func (l *loader) applySerial(r record) error {
	s := l.s
	if r.flags&flagCopied == 0 {
		s.serial = r.serial
	}
	if r.flags&flagDropped != 0 || !s.exists(r.size) {
		l.dropped[r.serial] = true
		return nil
	}
	if r.serial == 0 || s.byNode[r.size] != nil {
		return errDamaged
	}
	s.memory.Force(r.heapBytes())
	s.addDir(r, s.end)
	return nil
}

func (l *loader) applyEntry(d *Dir, r record) {
	s := l.s
	slot, known := d.slot(r.name)
	// Dropping the first record of a name drops them all.
	if r.flags&flagDropped != 0 || (r.flags&flagReplaces != 0 && !known) {
		d.next++
		return
	}
	verified := uint32(longAgo)
	if r.flags&flagUnverified != 0 {
		verified = 0
	} else if r.flags&flagRecent != 0 {
		verified = sinceCreation
	}
	s.memory.Force(r.heapBytes())
	d.index(s.end, r.name, slot, known, verified)
}

// Readable checks that the first record of f has the current format version and the given identity. If either differs,
// the error matches [ErrMismatch]. A truncated or unreadable record causes a different error.
func Readable(f *os.File, identity string) error {
	if _, err := readIdentity(f, 0, identity); err != nil {
		return fmt.Errorf("directory log %s: %w", f.Name(), err)
	}
	return nil
}

func readIdentity(f *os.File, off int64, identity string) (record, error) {
	b := make([]byte, roundUp(int64(headerBytes+len(layoutVersion)+len(identity)), recordAlign))
	n, err := f.ReadAt(b, off)
	if n < headerBytes {
		return record{}, errors.Join(err, errDamaged)
	}
	if !wellFormed(b[:n]) || b[offKind] != kindIdentity || decode(b).name != layoutVersion+identity {
		return record{}, ErrMismatch
	}
	return decode(b), nil
}
