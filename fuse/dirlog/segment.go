package dirlog

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
)

// A segment is a mapped part of names.log or of the spill. Only its allocated part may be accessed.
type segment struct {
	mem       []byte
	file      *os.File // nil for private memory
	offset    int64    // in file
	onDisk    bool
	allocated int64 // bytes from the start
}

// positionInSpill marks a position as an offset in the spill's file.
const positionInSpill = 1 << 62

// position encodes where g is stored.
func (g *segment) position() int64 {
	if g.onDisk {
		return g.offset
	}
	return g.offset | positionInSpill
}

func (g *segment) mmap() (err error) {
	const readWrite = unix.PROT_READ | unix.PROT_WRITE
	if g.file == nil {
		g.mem, err = unix.Mmap(-1, 0, segmentBytes, readWrite, unix.MAP_PRIVATE|unix.MAP_ANON)
	} else {
		g.mem, err = unix.Mmap(int(g.file.Fd()), g.offset, segmentBytes, readWrite, unix.MAP_SHARED)
	}
	return os.NewSyscallError("mmap", err)
}

// at returns the log from off to the end of its segment.
func (s *Store) at(off int64) []byte { return s.segmentAt(off).mem[off%segmentBytes:] }

func (s *Store) segmentAt(off int64) *segment { return (*s.segments.Load())[off/segmentBytes] }

// account returns what the space of g is charged to.
func (s *Store) account(g *segment) *budget.Account {
	if g.onDisk {
		return s.disk
	}
	return s.spilled
}

// guardIO runs an operation on g, with a timeout if g is on disk.
func (s *Store) guardIO(g *segment, op string, call func() error) error {
	if !g.onDisk {
		return call()
	}
	return s.spill.guard(op, call, func() {})
}

// makeRoom moves s.end to where n bytes can be written without blocking. If the disk fails or the
// tenant's share of it is used up, the log continues in memory.
func (s *Store) makeRoom(n int64) error {
	for {
		if s.end%segmentBytes+n > segmentBytes {
			s.end = roundUp(s.end, segmentBytes)
		}
		if s.end/segmentBytes == int64(len(*s.segments.Load())) {
			if err := s.addSegment(); err != nil {
				return fmt.Errorf("directory log %s: %w", s.path, err)
			}
		}
		g := s.segmentAt(s.end)
		// The next length must be readable too.
		err := s.extend(g, min(s.end%segmentBytes+n+recordAlign, segmentBytes))
		if err == nil {
			err = s.touch(g, s.end%segmentBytes, n)
		}
		if err == nil || !g.onDisk {
			return err
		}
		s.fallBack(err)
		s.abandon(g)
	}
}

// addSegment maps the next segment, without allocating it.
func (s *Store) addSegment() error {
	g := &segment{file: s.file, offset: s.nextOnDisk, onDisk: true}
	if s.lost {
		g = &segment{file: s.spill.File, offset: s.nextInSpill}
	}
	if err := g.mmap(); err != nil {
		return err
	}
	if g.onDisk {
		s.nextOnDisk += segmentBytes
	} else {
		s.nextInSpill += segmentBytes
	}
	segments := append(slices.Clip(*s.segments.Load()), g)
	s.segments.Store(&segments)
	return nil
}

// extend allocates the first n bytes of g, so that a full disk causes an error here and not a later
// fault.
func (s *Store) extend(g *segment, n int64) error {
	growth := roundUp(n, extentBytes) - g.allocated
	if growth <= 0 {
		return nil
	}
	if !s.copying {
		if err := charge(s.account(g), g.onDisk, growth); err != nil {
			return err
		}
	}
	from := g.offset + g.allocated
	err := s.guardIO(g, "extend directory log", func() error { return allocate(g.file, from, growth) })
	if err == nil {
		g.allocated += growth
	} else if !s.copying {
		s.account(g).Release(growth)
	}
	return err
}

// allocate reserves space for [off, off+n) of f, which is nil for private memory.
func allocate(f *os.File, off, n int64) error {
	if f == nil {
		return nil
	}
	err := unix.Fallocate(int(f.Fd()), 0, off, n)
	for errors.Is(err, unix.EINTR) { // on older kernels, any signal interrupts an allocation in memory
		err = unix.Fallocate(int(f.Fd()), 0, off, n)
	}
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	_, err = f.WriteAt(make([]byte, n), off)
	return err
}

// punch frees [off, off+n) of f, which is nil for private memory.
func punch(f *os.File, off, n int64) error {
	if f == nil || n <= 0 {
		return nil
	}
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, n)
}

// touchTTL is how long a populated page is assumed to stay writable. Writeback protects it again
// after some seconds.
const touchTTL = 100 * time.Millisecond

// touch makes n bytes at offset off of g writable under GuardIO, so that a later store does not
// block on the disk.
func (s *Store) touch(g *segment, off, n int64) error {
	if !g.onDisk || s.spill.GuardIO == nil {
		return nil
	}
	start := off / pageBytes * pageBytes
	end := roundUp(off+n, pageBytes)
	now := time.Now()
	if end-start == pageBytes && g.offset+end == s.touched && now.Sub(s.touchedAt) <= touchTTL {
		return nil
	}
	pages := g.mem[start:end]
	if err := s.guardIO(g, "write directory log", func() error { return populate(pages) }); err != nil {
		return err
	}
	s.touched = g.offset + end
	s.touchedAt = now
	return nil
}

// abandon skips the rest of g, the last segment. It closes the file if the log is empty.
func (s *Store) abandon(g *segment) {
	if s.end > 0 {
		s.end = (s.end/segmentBytes + 1) * segmentBytes
		return
	}
	_ = unix.Munmap(g.mem)
	s.disk.Release(g.allocated)
	s.segments.Store(new([]*segment))
	_ = s.spill.guard("close directory log", s.file.Close, func() {})
	s.file = nil
}

var pageBytes = int64(os.Getpagesize())

// populate faults pages in for writing. It does nothing before Linux 5.14.
func populate(pages []byte) error {
	if err := unix.Madvise(pages, unix.MADV_POPULATE_WRITE); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("write: %w", err)
	}
	return nil
}
