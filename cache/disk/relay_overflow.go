package disk

import (
	"io/fs"
	"maps"
	"slices"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// An overflowSet records an object's overflow blocks: those this node owns but stores in the relay
// reserve because its own space is full. Without them, the owner would fetch a chunk from the
// origin once per requester. They are accounted and evicted as copies until space frees up.
type overflowSet map[uint32]bool

// restoreOverflow rebuilds the overflow set from the sidecar's mode. b must not be shared yet.
func (b *blockFile) restoreOverflow(mode fs.FileMode) {
	if mode != modeOverflow {
		return
	}
	for block := range b.bits.all {
		if b.f.owns(block) {
			b.overflow[block] = true
		}
	}
}

// OverflowBytes returns the size of the object's owned blocks that are stored in the relay reserve, because the space
// for owned blocks was full. Such blocks are evicted like copies. They become regular owned blocks if there is room at
// the next [Dir.Acquire] or [File.Keep].
func (f *File) OverflowBytes() int64 {
	b := f.stored.Load()
	if b == nil {
		return 0
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.overflowBytes()
}

// overflowBytes requires b.mu.
func (b *blockFile) overflowBytes() int64 {
	return min(int64(len(b.overflow))*b.f.d.cfg.Geometry.BlockBytes, b.use.copies.Bytes)
}

// Retains reports whether every block of s is on the disk, and none of them is overflow.
func (f *File) Retains(s chunk.Span) bool {
	b := f.stored.Load()
	if b == nil {
		return s.Count == 0
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for block := s.First; block != s.End(); block++ {
		if !b.has(block) || b.overflow[block] {
			return false
		}
	}
	return true
}

func (b *blockFile) hasOverflow() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.overflow) > 0
}

// promoteOverflow turns overflow blocks into regular owned blocks if they now fit. b.mu must be
// held.
func (b *blockFile) promoteOverflow() {
	f := b.f
	if len(b.overflow) == 0 {
		return
	}
	n := Amount{b.overflowBytes(), b.use.copies.Inodes}
	if l := f.d.space.read(); !l.counted || !l.fitsOwned(n) {
		return
	}
	if p := f.d.cfg.Policy; p != nil && !p.Admits(f.obj, f.id, n.Bytes) {
		return
	}
	for block := range b.overflow {
		f.d.cfg.History.Forget(f.id, block)
	}
	clear(b.overflow)
}

// partlyOverflows reports whether the object has both overflow and regular owned blocks. b.mu must be held.
func (b *blockFile) partlyOverflows() bool {
	return len(b.overflow) > 0 && b.copies < b.present.Load()
}

// dropOverflow runs at close. A sidecar cannot record a mix of overflow and regular blocks, so the
// overflow blocks are punched out unless they fit by now.
func (b *blockFile) dropOverflow() {
	b.mu.Lock()
	mixed := b.partlyOverflows()
	b.mu.Unlock()
	if mixed {
		b.recount()
		b.punch(slices.Collect(maps.Keys(b.overflow)))
	}
}
