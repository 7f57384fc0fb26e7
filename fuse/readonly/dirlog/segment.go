package dirlog

import (
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// grow maps segments up to offset to. It allocates disk space so that a full disk causes an error
// here and not a later fault.
func (s *Store) grow(to int64) error {
	if to > maxLogBytes {
		return fmt.Errorf("directory log %s: over %d bytes", s.path, int64(maxLogBytes))
	}
	segments := *s.segments.Load()
	for int64(len(segments))*segmentBytes < to {
		m, err := s.segment(int64(len(segments)) * segmentBytes)
		if err != nil {
			return fmt.Errorf("directory log %s: %w", s.path, err)
		}
		segments = append(segments[:len(segments):len(segments)], m)
		s.segments.Store(&segments)
	}
	return nil
}

// segment maps the next segment, in memory if the disk fails. s.mu must be held.
func (s *Store) segment(off int64) ([]byte, error) {
	if !s.lost {
		m, err := s.diskSegment(off)
		if err == nil {
			s.onDisk++
			return m, nil
		}
		s.fallBack(err)
	}
	if s.spill.File != nil {
		at := s.spill.Offset + s.spilled*segmentBytes
		err := allocate(s.spill.File, at, segmentBytes)
		if err != nil {
			return nil, fmt.Errorf("memory: %w", err)
		}
		m, err := mapSegment(s.spill.File, at)
		if err == nil {
			s.spilled++
		}
		return m, err
	}
	m, err := unix.Mmap(-1, 0, segmentBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return nil, fmt.Errorf("map: %w", err)
	}
	return m, nil
}

// diskSegment allocates and maps the file segment at off.
func (s *Store) diskSegment(off int64) ([]byte, error) {
	file, mapped := s.file, new([]byte)
	err := s.spill.guard("extend directory log", func() (err error) {
		if err = allocate(file, off, segmentBytes); err == nil {
			*mapped, err = mapSegment(file, off)
		}
		return err
	}, func() {
		if *mapped != nil {
			_ = unix.Munmap(*mapped)
		}
	})
	if err != nil {
		return nil, err
	}
	return *mapped, nil
}

func mapSegment(f *os.File, off int64) ([]byte, error) {
	m, err := unix.Mmap(int(f.Fd()), off, segmentBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map: %w", err)
	}
	return m, nil
}

// allocate reserves disk space for [off, off+n).
func allocate(f *os.File, off, n int64) error {
	err := unix.Fallocate(int(f.Fd()), 0, off, n)
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	_, err = f.WriteAt(make([]byte, n), off)
	return err
}

// at returns the log from off to the end of its segment.
func (s *Store) at(off int64) []byte {
	return (*s.segments.Load())[off/segmentBytes][off%segmentBytes:]
}

// touchTTL is how long a populated page is assumed to stay writable. Writeback protects it again
// after some seconds.
const touchTTL = 100 * time.Millisecond

// touch makes [off, off+n) writable under GuardIO, so that a later store does not block on the
// disk. On failure it abandons the segment, falls back to memory and returns false. s.mu must be
// held.
func (s *Store) touch(off, n int64) bool {
	if off/segmentBytes >= s.onDisk || s.spill.GuardIO == nil {
		return true
	}
	first, last := off/pageBytes+1, (off+n-1)/pageBytes+1
	if now := time.Now(); first != s.touched || last != s.touched || now.Sub(s.touchedAt) > touchTTL {
		segment := (*s.segments.Load())[off/segmentBytes]
		pages := segment[(first-1)*pageBytes%segmentBytes : (last-1)*pageBytes%segmentBytes+pageBytes]
		if err := s.spill.GuardIO("write directory log", func() error { return populate(pages) }, func() {}); err != nil {
			if !s.lost {
				s.fallBack(err)
			}
			s.abandon(segment, off)
			return false
		}
		s.touched, s.touchedAt = last, now
	}
	return true
}

// abandon skips the rest of the segment after off. It closes the file if the log is empty.
func (s *Store) abandon(segment []byte, off int64) {
	if off > 0 {
		s.end = (off/segmentBytes + 1) * segmentBytes
		return
	}
	_ = unix.Munmap(segment)
	s.segments.Store(&[][]byte{})
	_ = s.spill.guard("close directory log", s.file.Close, func() {})
	s.file, s.onDisk = nil, 0
}

var pageBytes = int64(os.Getpagesize())

// populate faults pages in for writing. It does nothing before Linux 5.14.
func populate(pages []byte) error {
	if err := unix.Madvise(pages, unix.MADV_POPULATE_WRITE); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("write: %w", err)
	}
	return nil
}
