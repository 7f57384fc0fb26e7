package cache

import (
	"sync"
	"sync/atomic"
)

// An attribution remembers the source of each fetched block until it is read, so that reading a prefetched block counts
// as a miss. Such a record is called a mark. A mark is removed when the block's last byte, or as many bytes as the
// block has, have been read.
//
// Marks take 4 bytes per block, in groups that are allocated on demand and freed once empty.
// Readers do not lock. The zero value is ready to use.
type attribution struct {
	groups sync.Map   // of *markGroup, by block/groupBlocks
	mu     sync.Mutex // serializes add
}

// A markGroup holds the marks of groupBlocks consecutive blocks.
type markGroup struct {
	blocks atomic.Int32    // number of marks, or briefly more
	marks  []atomic.Uint32 // (source+1)<<markShift | bytes left; 0 if unmarked
}

const (
	groupBlocks = 1024
	maxGroups   = 1024 // per object; beyond it, marks are lost and their reads count as hits
	markShift   = 24   // chunk.MaxBlockBytes needs 21 bits
)

// group returns the group of a block, or nil.
func (a *attribution) group(block uint32) *markGroup {
	stored, _ := a.groups.Load(block / groupBlocks)
	p, _ := stored.(*markGroup)
	return p
}

// add marks a fetched block of n bytes in an object with the given number of blocks.
func (a *attribution) add(block, blocks uint32, n int, from Source) {
	a.mu.Lock()
	defer a.mu.Unlock()
	p := a.group(block)
	if p == nil {
		kept := 0
		for number, old := range a.groups.Range {
			if old.(*markGroup).blocks.Load() == 0 || kept == maxGroups-1 {
				a.groups.Delete(number)
			} else {
				kept++
			}
		}
		p = &markGroup{marks: make([]atomic.Uint32, min(groupBlocks, blocks))}
		a.groups.Store(block/groupBlocks, p)
	}
	p.blocks.Add(1)
	if p.marks[block%groupBlocks].Swap(uint32(from+1)<<markShift|uint32(n)) != 0 {
		p.blocks.Add(-1)
	}
}

// take returns the source to which a read of n bytes of a block counts: the source of the block's
// mark, or else tier. If last is set, the read includes the block's last byte.
func (a *attribution) take(block uint32, n int, last bool, tier Source) Source {
	p := a.group(block)
	if p == nil {
		return tier
	}
	for mark := &p.marks[block%groupBlocks]; ; {
		old := mark.Load()
		if old == 0 {
			return tier
		}
		from := Source(old>>markShift) - 1
		left := int(old & (1<<markShift - 1))
		if n > left {
			from = tier // some bytes were read twice
		} else {
			left -= n
		}
		next := old&^(1<<markShift-1) | uint32(left)
		if last || left == 0 {
			next = 0
		}
		if mark.CompareAndSwap(old, next) {
			if next == 0 {
				p.blocks.Add(-1)
			}
			return from
		}
	}
}

// takeAll removes every mark, and reports its source and the bytes that it had left.
func (a *attribution) takeAll(report func(from Source, n int64)) {
	for _, group := range a.groups.Range {
		p := group.(*markGroup)
		for j := range p.marks {
			if old := p.marks[j].Swap(0); old != 0 {
				p.blocks.Add(-1)
				report(Source(old>>markShift)-1, int64(old&(1<<markShift-1)))
			}
		}
	}
}
