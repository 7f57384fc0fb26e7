package dirlog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
)

// minGarbageBytes is the least that is worth a compaction.
const minGarbageBytes = 4 * extentBytes

// Compact frees the space of dropped records if they take up at least half of the log. If the tenant is short of space,
// an eighth is enough. Compact blocks writers but not readers.
//
// It appends a copy of the remaining records, commits the copy by saving its position in the log's first record, and
// punches a hole over the old segments. A crash leaves either the old or the new log intact.
//
// The tenant may have no space left, so the copy is charged to the node until it is committed. The node needs free
// space for twice the size of the copy, which leaves room for other tenants. Otherwise the error matches
// [budget.ErrExhausted].
func (s *Store) Compact(ctx context.Context) error {
	divisor := int64(2)
	if s.ShouldShrink() {
		divisor = 8
	}
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	if s.noHoles || s.end < minGarbageBytes {
		return nil
	}
	size := s.liveBytes()
	if s.end-size < max(minGarbageBytes, s.end/divisor) {
		return nil
	}
	node := s.spill.Accounts.Budget().Open(budget.System)
	defer node.Close()
	loan := node.Deferrable(budget.DiskBytes)
	if s.lost {
		loan = node.Deferrable(budget.Memory).OffHeap()
	}
	err := charge(loan, !s.lost, roundUp(size+size/64, extentBytes)) // segments have unused ends
	if err == nil {
		err = s.replaceByCopy(ctx, loan)
	}
	if err != nil {
		return fmt.Errorf("compact directory log %s: %w", s.path, err)
	}
	return nil
}

// liveBytes returns the size of a copy. s.writeMu must be held.
func (s *Store) liveBytes() int64 {
	var size int64
	for _, d := range s.dirs {
		size += s.lengthAt(d.offset) + 2*headerBytes // its listing time and a final kindSkip
		for row := range d.offsets {
			size += s.lengthAt(d.offsetOf(row))
			if row == 0 || d.indexOf(row) != d.indexOf(row-1)+1 {
				size += headerBytes
			}
		}
	}
	return size
}

// replaceByCopy does the work of Compact. It repays loan when it charges the tenant for the copy.
func (s *Store) replaceByCopy(ctx context.Context, loan *budget.Account) error {
	before := len(*s.segments.Load())
	s.end = int64(before) * segmentBytes
	s.copying = true
	c, err := s.copyRecords(ctx)
	s.copying = false
	added := (*s.segments.Load())[before:]
	if err == nil {
		err = s.touch(s.head, 0, headerBytes)
	}
	if err == nil {
		for _, g := range s.commit(c) {
			err = errors.Join(err, s.free(g))
		}
	}
	loan.Set(0)
	for _, g := range added {
		s.account(g).Force(g.allocated)
	}
	return err
}

// A move holds the new offsets of a directory's records, relative to the start of the copy.
type move struct {
	dir            *Dir
	offset, listed int64
	offsets        []uint32
}

// A logCopy describes a copy of the log.
type logCopy struct {
	start int64 // offset of the kindCopy record, which begins a segment
	moves []move
}

// copyRecords appends the records of the current state, parents before their children.
// s.writeMu must be held.
func (s *Store) copyRecords(ctx context.Context) (c logCopy, err error) {
	c.start, err = s.write(record{kind: kindCopy, size: uint64(s.serial)})
	put := func(r record) (off int64) {
		r.flags |= flagCopied
		if err == nil {
			off, err = s.write(r)
		}
		return off - c.start
	}
	for queue := []*Dir{s.Root()}; len(queue) > 0 && err == nil; queue = queue[1:] {
		d := queue[0]
		queue = append(queue, d.children...)
		c.moves = append(c.moves, d.copyRecords(put))
		err = errors.Join(err, ctx.Err())
	}
	return c, err
}

func (d *Dir) copyRecords(put func(record) int64) move {
	s := d.store
	m := move{dir: d, offsets: make([]uint32, len(d.offsets))}
	m.offset = put(decode(s.at(d.offset)))
	if d.listed != 0 {
		m.listed = put(decode(s.at(d.listed)))
	}
	next := uint32(0)
	skipTo := func(index uint32) {
		if index != next {
			put(record{serial: d.Serial, kind: kindSkip, size: uint64(index)})
		}
		next = index + 1
	}
	for row := range d.offsets {
		skipTo(d.indexOf(row))
		r := decode(s.at(d.offsetOf(row)))
		r.flags &^= flagUnverified | flagRecent
		r.flags |= s.verificationFlags(d.verified[row])
		m.offsets[row] = uint32(put(r) / recordAlign)
	}
	skipTo(d.next)
	return m
}

// commit makes a copy the log and returns the segments that it replaces.
func (s *Store) commit(c logCopy) (old []*segment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := *s.segments.Load()
	kept := slices.Clone(all[c.start/segmentBytes:])
	atomic.StoreInt64(word(s.head.mem, offSize), kept[0].position())
	s.segments.Store(&kept)
	s.end -= c.start
	for _, m := range c.moves {
		m.dir.offset = m.offset
		m.dir.listed = m.listed
		m.dir.offsets = m.offsets
	}
	return all[:c.start/segmentBytes]
}

// free releases a replaced segment, except for the identity record. Space that cannot be freed
// stays charged.
func (s *Store) free(g *segment) error {
	var keep int64
	if g == s.head {
		keep = roundUp(decode(g.mem).length(), extentBytes)
	} else {
		_ = unix.Munmap(g.mem) // fails only for an invalid mapping
	}
	err := s.guardIO(g, "shrink directory log", func() error { return punch(g.file, g.offset+keep, segmentBytes-keep) })
	if err != nil {
		s.noHoles = errors.Is(err, unix.EOPNOTSUPP)
		return err
	}
	s.account(g).Release(g.allocated - keep)
	g.allocated = keep
	return nil
}
