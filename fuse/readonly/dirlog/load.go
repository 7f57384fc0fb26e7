package dirlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/tree"
)

var errDamaged = errors.New("damaged record")

// load maps the log and replays it up to the first incomplete record.
func (s *Store) load(identity string, now time.Time) error {
	var segments [][]byte
	take := func(f *os.File, from int64) (int64, error) {
		info, err := f.Stat()
		if err != nil {
			return 0, err
		}
		if info.Size()-from > maxLogBytes {
			return 0, fmt.Errorf("%d bytes: %w", info.Size(), errDamaged)
		}
		n := int64(0)
		for ; from+(n+1)*segmentBytes <= info.Size(); n++ {
			m, err := mapSegment(f, from+n*segmentBytes)
			if err != nil {
				return n, err
			}
			segments = append(segments, m)
			s.segments.Store(&segments)
		}
		return n, nil
	}
	if s.file != nil {
		n, err := take(s.file, 0)
		s.onDisk = n
		if err != nil {
			return err
		}
	}
	if s.spill.File != nil {
		n, err := take(s.spill.File, s.spill.Offset)
		s.spilled = n
		if err != nil {
			return err
		}
	}
	s.lost = s.file == nil || s.spilled > 0
	if len(segments) == 0 {
		return fmt.Errorf("empty log: %w", errDamaged)
	}
	for all := int64(len(segments)) * segmentBytes; s.end < all; {
		n, err := s.loadRecord(identity)
		if err != nil {
			return fmt.Errorf("at byte %d: %w", s.end, err)
		}
		if rest := segmentBytes - s.end%segmentBytes; n == 0 && s.end+rest < all {
			n = rest // segment abandoned after a disk timeout
		}
		if n == 0 {
			break
		}
		s.end += n
	}
	if s.dirs[rootSerial] == nil {
		return errDamaged
	}
	s.trustListings(now)
	// Clear any partial record, since appends expect zeroed memory.
	if rest := segmentBytes - s.end%segmentBytes; rest < segmentBytes && s.touch(s.end, rest) {
		clear(s.at(s.end))
	}
	return nil
}

// loadRecord applies the record at s.end and returns its length, or 0 at the end of the log.
func (s *Store) loadRecord(identity string) (int64, error) {
	b := s.at(s.end)
	n := int64(binary.LittleEndian.Uint32(b[offLength:]))
	switch {
	case n == 0:
		return 0, nil
	case n > int64(len(b)) || n%recordAlign != 0:
		return 0, errDamaged
	case n < headerBytes || b[offKind] == kindFiller:
		if n != int64(len(b)) {
			return 0, errDamaged
		}
		return n, nil // padding at the end of a segment
	}
	b = b[:n]
	name := int64(binary.LittleEndian.Uint16(b[offName:]))
	etag := int64(binary.LittleEndian.Uint16(b[offETag:]))
	if headerBytes+name+etag > n {
		return 0, errDamaged
	}
	serial := binary.LittleEndian.Uint32(b[offSerial:])
	text := string(b[headerBytes : headerBytes+name])
	kind := b[offKind]
	if first := s.end == 0; first != (kind == kindIdentity) {
		return 0, errDamaged
	}
	switch kind {
	case kindIdentity:
		if rest, ok := strings.CutPrefix(text, layoutVersion); !ok || rest != identity {
			return 0, ErrMismatch
		}
		s.created = time.Unix(0, int64(binary.LittleEndian.Uint64(b[offTime:])))
	case kindSerial:
		id := binary.LittleEndian.Uint64(b[offSize:])
		if serial != s.serial+1 || s.byNode[id] != nil {
			return 0, errDamaged
		}
		s.serial = serial
		owner, index := s.Owner(id)
		s.addDir(serial, id, text, owner, index)
	case uint8(tree.File), uint8(tree.Dir), kindDeleted:
		d := s.dirs[serial]
		if d == nil {
			return 0, errDamaged
		}
		slot, known := d.slot(text)
		i := d.index(uint32(s.end/recordAlign), text, b[offFlags]&flagReplaces != 0, slot, known)
		switch {
		case b[offFlags]&flagRecent != 0:
			d.verified[i] = sinceCreation
		case b[offFlags]&flagUnverified == 0:
			d.verified[i] = longAgo
		}
	case kindListed, kindInvalidate:
		return n, s.loadFreshness(b, text)
	default:
		return 0, errDamaged
	}
	return n, nil
}

// Readable checks that the first record of f has the current format version and the given identity.
func Readable(f *os.File, identity string) error {
	b := make([]byte, headerBytes+1<<16)
	n, err := f.ReadAt(b, 0)
	if n < headerBytes {
		return fmt.Errorf("directory log %s: %w", f.Name(), errors.Join(err, errDamaged))
	}
	name := int(binary.LittleEndian.Uint16(b[offName:]))
	if b[offKind] != kindIdentity || headerBytes+name > n || string(b[headerBytes:headerBytes+name]) != layoutVersion+identity {
		return fmt.Errorf("directory log %s: %w", f.Name(), ErrMismatch)
	}
	return nil
}
