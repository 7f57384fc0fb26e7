package disk

import (
	"io/fs"
	"math/bits"
)

// An overflowSet records an object's overflow blocks: those this node owns but stores in the relay
// reserve because its own space is full. Without them, the owner would fetch a chunk from the
// origin once per requester. They are accounted and evicted as copies until space frees up.
type overflowSet struct {
	set   []uint64 // bitmap; nil if empty
	count uint32
}

func (g *overflowSet) has(block uint32) bool {
	return g.set != nil && g.set[block/64]&(1<<(block%64)) != 0
}

// add inserts a block that is not in the set. blocks is the object's block count.
func (g *overflowSet) add(block, blocks uint32) {
	if g.set == nil {
		g.set = make([]uint64, (blocks+63)/64)
	}
	g.set[block/64] |= 1 << (block % 64)
	g.count++
}

// remove deletes a block and reports whether it was in the set.
func (g *overflowSet) remove(block uint32) bool {
	if !g.has(block) {
		return false
	}
	g.set[block/64] &^= 1 << (block % 64)
	g.count--
	return true
}

// list returns the blocks.
func (g *overflowSet) list() (blocks []uint32) {
	for i, word := range g.set {
		for ; word != 0; word &= word - 1 {
			blocks = append(blocks, uint32(i*64+bits.TrailingZeros64(word)))
		}
	}
	return blocks
}

// restoreOverflow rebuilds the overflow set from the sidecar's mode. b must not be shared yet.
func (b *blockFile) restoreOverflow(mode fs.FileMode) {
	if mode != modeOverflow {
		return
	}
	for block := range b.blocks {
		if b.has(block) && b.f.owns(block) {
			b.overflow.add(block, b.blocks)
		}
	}
}

// Overflows reports whether the object has owned blocks that are stored in the relay reserve, and so
// are evicted like copies. Opening the object makes them regular blocks if there is room.
func (f *File) Overflows() bool {
	b := f.stored.Load()
	return b != nil && b.hasOverflow()
}

func (b *blockFile) hasOverflow() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.overflow.count > 0
}

// promoteOverflow turns overflow blocks into regular owned blocks if they now fit. b.mu must be
// held.
func (b *blockFile) promoteOverflow() {
	f := b.f
	if b.overflow.count == 0 {
		return
	}
	n := Amount{min(int64(b.overflow.count)*f.d.cfg.Geometry.BlockBytes, b.use.copies), b.use.copyInodes}
	if !f.d.space.hasRoomForOwned(n) {
		return
	}
	if p := f.d.cfg.Policy; p != nil && !p.Admits(f.obj, f.id, n.Bytes) {
		return
	}
	b.overflow = overflowSet{}
}

// dropOverflow runs at close. A sidecar cannot record a mix of overflow and regular blocks, so the
// overflow blocks are punched out. A file that was complete cannot be punched; they count as owned
// until eviction rewrites it.
func (b *blockFile) dropOverflow() {
	b.mu.Lock()
	n, whole := b.overflow.count, b.wasComplete || b.complete
	mixed := n > 0 && b.copies < b.present.Load()
	list := b.overflow.list()
	if mixed && whole {
		b.f.keptOverflow = b.overflow
		b.overflow = overflowSet{}
		b.copies = b.copies - n
	}
	b.mu.Unlock()
	if mixed && !whole {
		b.punch(list)
	}
}
