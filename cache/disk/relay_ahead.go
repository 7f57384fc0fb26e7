package disk

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// Blocks that wait for a reader may take 1/aheadShare of the relay reserve. The rest is for data in transit.
	aheadShare = 2
	// Their objects may take 1/aheadOpenShare of Config.MaxOpen.
	aheadOpenShare = 8
	// aheadTTL is how long a block waits. After that, a wrong guess is evicted like any other copy.
	aheadTTL = 30 * time.Second
)

// wholeObject is a span that contains every block.
var wholeObject = chunk.Span{Count: math.MaxUint32}

// An aheadSet holds the blocks that a full directory fetches into its relay reserve before anyone reads them. It keeps
// a reference to their objects, which the reclaimer therefore spares. The blocks also stay out of the [relayWindow]
// until they have been read.
type aheadSet struct {
	blocks atomic.Int64 // of all objects; written under mu

	mu    sync.Mutex                        // acquired before fileTable.mu
	files map[*File]map[uint32]*unreadChunk // by chunk index
}

// An unreadChunk is the part of one chunk that waits for a reader.
type unreadChunk struct {
	blocks chunk.BlockSet
	until  time.Time
}

// HoldAhead claims space in the relay reserve for blocks of one chunk that are about to be fetched. It protects them
// until [File.ReleaseAhead], or for 30 s. It also evicts copies until pendingBytes are free, which must include all
// blocks on their way. It reports false if that fails, or if such blocks would exceed half of the reserve.
func (f *File) HoldAhead(ctx context.Context, blocks chunk.BlockSet, pendingBytes int64) bool {
	d := f.d
	if !d.canEvict() || !d.ahead.add(f, blocks) {
		return false
	}
	need := d.Allocation().forWrite(pendingBytes)
	fits := func() bool { return d.space.read().admit(need) == nil }
	if d.reclaimer.await(ctx, request{wanted: need}, fits) || f.slideUpTo(math.MaxInt, fits) {
		return true
	}
	for _, run := range blocks.Runs() {
		f.ReleaseAhead(run)
	}
	return false
}

// ReleaseAhead ends the protection of [File.HoldAhead] for blocks that have been read, or will not arrive.
func (f *File) ReleaseAhead(s chunk.Span) {
	if f.aheadBlocks.Load() > 0 {
		f.d.ahead.remove(f, s, time.Now().Add(aheadTTL))
	}
}

// AheadBytes returns the space that [File.HoldAhead] has claimed for the object.
func (f *File) AheadBytes() int64 { return f.aheadBlocks.Load() * f.d.cfg.Geometry.BlockBytes }

// add reports whether the blocks are within the limits, and then adds them. The caller must have a reference to f.
func (a *aheadSet) add(f *File, blocks chunk.BlockSet) bool {
	d, g := f.d, f.d.cfg.Geometry
	l := d.space.read()
	limit := l.relayReserve.atMost(l.capacity.Minus(l.cached.owned()).Minus(l.lent.copies)).divide(aheadShare)
	maxFiles := min(int64(d.cfg.MaxOpen/aheadOpenShare), limit.Inodes/newObjectInodes)
	index := g.ChunkOf(blocks.Base())

	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.files[f][index]
	if c != nil {
		blocks.Subtract(&c.blocks)
	}
	n := int64(blocks.Count())
	isNewFile := a.files[f] == nil
	switch {
	case n == 0:
		return true
	case (a.blocks.Load()+n)*g.BlockBytes > limit.Bytes, isNewFile && int64(len(a.files)) >= maxFiles:
		return false
	case isNewFile:
		if a.files == nil {
			a.files = make(map[*File]map[uint32]*unreadChunk)
		}
		a.files[f] = make(map[uint32]*unreadChunk)
		d.files.reference(f)
	}
	if c == nil {
		c = &unreadChunk{blocks: blocks.Cleared()}
		a.files[f][index] = c
	}
	for block := range blocks.All() {
		c.blocks.Add(block)
	}
	c.until = time.Now().Add(aheadTTL)
	a.blocks.Add(n)
	f.aheadBlocks.Add(n)
	return true
}

// holds reports whether a block waits for a reader.
func (a *aheadSet) holds(f *File, block uint32) bool {
	if f.aheadBlocks.Load() == 0 {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.files[f][f.d.cfg.Geometry.ChunkOf(block)]
	return c != nil && c.blocks.Has(block)
}

// remove removes the blocks of s whose time ends by the given one. They become the newest of the object's window.
func (a *aheadSet) remove(f *File, s chunk.Span, by time.Time) {
	g := f.d.cfg.Geometry
	var removed []uint32
	a.mu.Lock()
	chunks := a.files[f]
	indexes := []uint32{g.ChunkOf(s.First)}
	if g.ChunkOf(s.End()-1) != indexes[0] {
		indexes = slices.Sorted(maps.Keys(chunks))
	}
	for _, index := range indexes {
		c := chunks[index]
		if c == nil || c.until.After(by) {
			continue
		}
		for _, block := range slices.Collect(c.blocks.All()) {
			if s.Contains(block) {
				c.blocks.Remove(block)
				removed = append(removed, block)
			}
		}
		if c.blocks.Empty() {
			delete(chunks, index)
		}
	}
	a.blocks.Add(-int64(len(removed)))
	f.aheadBlocks.Add(-int64(len(removed)))
	wasLast := chunks != nil && len(chunks) == 0
	if wasLast {
		delete(a.files, f)
	}
	a.mu.Unlock()

	for _, block := range removed {
		if f.stored.Load().isCopy(block) {
			f.window.arrived(block)
		}
	}
	if wasLast {
		f.Release()
	}
}

// referenceAll adds a reference to each object in the set. The caller must release them.
func (a *aheadSet) referenceAll() []*File {
	a.mu.Lock()
	defer a.mu.Unlock()
	files := slices.Collect(maps.Keys(a.files))
	for _, f := range files {
		f.d.files.reference(f)
	}
	return files
}

// expire removes the blocks whose time ends by the given one.
func (a *aheadSet) expire(by time.Time) {
	for _, f := range a.referenceAll() {
		a.remove(f, wholeObject, by)
		f.Release()
	}
}

// drop removes all blocks of an object.
func (a *aheadSet) drop(id chunk.ObjectID) {
	for _, f := range a.referenceAll() {
		if f.id == id {
			f.ReleaseAhead(wholeObject)
		}
		f.Release()
	}
}

// evictRead evicts some blocks that have been read from an object that only the set keeps open, and reports whether it
// did. Without the set, the reclaimer would have evicted them.
func (a *aheadSet) evictRead() (evicted bool) {
	const ownReferences = 2 // that of the set, and that of this call
	for _, f := range a.referenceAll() {
		b := f.stored.Load()
		if !evicted && b != nil && f.d.files.references(f) == ownReferences && !b.mayBeMapped() {
			evicted = b.punchOldest()
		}
		f.Release()
	}
	return evicted
}
