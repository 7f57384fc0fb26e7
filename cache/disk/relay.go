package disk

import (
	"encoding/binary"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A Policy supplies ownership, eviction classes and quotas. Its methods must be fast, free of I/O
// and safe for concurrent use. Results may change at any time.
type Policy interface {
	// Owns reports whether this node owns the chunk in which a block lies.
	Owns(obj chunk.Object, id chunk.ObjectID, block uint32) bool
	// HandsOver reports whether this node has owned that chunk, and its new owner may not have it yet. If it was
	// stored as owned, it then still counts as owned.
	HandsOver(obj chunk.Object, id chunk.ObjectID, block uint32) bool
	// StandsIn reports whether this node holds an owned block only in place of another node, such as a stopped one.
	StandsIn(obj chunk.Object, id chunk.ObjectID, block uint32) bool
	// Classify returns the eviction class and rank that apply to the blocks of obj that this node owns; see
	// [evict.Table.Classify].
	Classify(obj chunk.Object, id chunk.ObjectID) (class evict.Class, rank int64)
	// ClassifyStored is like Classify, for an object that was last used at the given time, in Unix nanoseconds.
	ClassifyStored(obj chunk.Object, id chunk.ObjectID, lastUse int64) (class evict.Class, rank int64)
	// Admits reports whether n more owned bytes of an object fit in its quota. If so, it charges them to the quota.
	// Here and in Freed, n is measured as in [QuotaBytes].
	Admits(obj chunk.Object, id chunk.ObjectID, n int64) bool
	// Rotates reports whether room for obj should be made by evicting the least recently used objects of a dataset,
	// and returns that dataset. This applies only to datasets that have both a quota and the LRU policy.
	Rotates(obj chunk.Object) (ds evict.Dataset, ok bool)
	// MayEvict reports whether obj counts against the quota of ds and no other dataset needs it.
	MayEvict(ds evict.Dataset, obj chunk.Object) bool
	// Freed records that n bytes of obj were evicted to enforce a quota, or were admitted but found no space.
	Freed(obj chunk.Object, n int64)
}

// owns reports whether this node owns a block.
func (f *File) owns(block uint32) bool {
	if p := f.d.cfg.Policy; p != nil {
		return p.Owns(f.obj, f.id, block) || (f.wasOwned.Load() && p.HandsOver(f.obj, f.id, block))
	}
	return f.owned.Load()
}

// class returns the eviction class of the object's owned blocks.
func (f *File) class() evict.Class {
	class := evict.Idle
	if p := f.d.cfg.Policy; p != nil {
		class, _ = p.Classify(f.obj, f.id)
	}
	return class
}

// classify returns a block's eviction class and whether it is accounted as a copy.
func (f *File) classify(block uint32) (class evict.Class, copied bool) {
	class = f.class()
	if class > evict.Stale && !f.owns(block) {
		return evict.Copy, true
	}
	if class == evict.Pinned && f.d.cfg.Policy.StandsIn(f.obj, f.id, block) {
		class = evict.Reserved // its owner will return with it, so it is not worth this node's mounted data
	}
	return class, class == evict.Stale
}

// copiesIn counts the present blocks that are unowned or overflow.
func (d *Dir) copiesIn(b *blockFile, owns func(block uint32) bool) (n uint32) {
	perChunk := d.cfg.Geometry.BlocksPerChunk()
	var chunkEnd uint32
	var owned bool
	for block := range b.bits.all {
		if block >= chunkEnd {
			first := block - block%perChunk
			chunkEnd = first + perChunk
			owned = owns(first)
		}
		if !owned || b.overflow[block] {
			n++
		}
	}
	return n
}

// isCopy reports whether a block is present, and is unowned or overflow. b may be nil.
func (b *blockFile) isCopy(block uint32) bool {
	if !b.has(block) {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.overflow[block] || !b.f.owns(block)
}

// recount updates the number of copies after an ownership change.
func (b *blockFile) recount() {
	f := b.f
	b.mu.Lock()
	b.promoteOverflow()
	n := f.d.copiesIn(b, f.owns)
	same := n == b.copies && b.mode == b.modeOf(f.owned.Load())
	b.copies = n
	b.mu.Unlock()
	if !same {
		b.updateUsage()
	}
}

// splitUsage divides allocated bytes into owned and copies. b must be locked or unshared.
func (b *blockFile) splitUsage(used, blockBytes int64) usage {
	onlyCopies := b.copies > 0 && b.copies >= b.present.Load()
	u := usageOf(Amount{used, b.l.inodes()}, onlyCopies)
	if !onlyCopies {
		u.copies.Bytes = min(used, int64(b.copies)*blockBytes)
	}
	return u
}

// modeOf returns the sidecar mode that encodes b's ownership.
func (b *blockFile) modeOf(owned bool) fs.FileMode {
	switch present := b.present.Load(); {
	case present == 0:
		return modeOf(owned)
	case b.copies == 0:
		return modeOwned
	case b.copies >= present && len(b.overflow) > 0:
		return modeOverflow
	case b.copies >= present:
		return modeCopy
	}
	return modeMixed
}

// usageFromDisk is splitUsage for a closed object. One whose sidecar is damaged counts as owned.
func (d *Dir) usageFromDisk(id chunk.ObjectID, files objectStat) usage {
	meta := files.meta
	used := meta.amount().Plus(files.data.amount())
	if meta.Mode != modeMixed {
		return usageOf(used, meta.Mode == modeCopy || meta.Mode == modeOverflow).marked(files.mark)
	}
	obj, b, err := d.store.peek(id)
	if err != nil {
		return usageOf(used, false)
	}
	b.copies = d.copiesIn(b, func(block uint32) bool {
		return d.cfg.Policy == nil || d.cfg.Policy.Owns(obj, id, block) || d.cfg.Policy.HandsOver(obj, id, block)
	})
	return b.splitUsage(used.Bytes, d.cfg.Geometry.BlockBytes).marked(files.mark)
}

// A relayWindow evicts an open object's copies block by block, oldest first.
type relayWindow struct {
	mu       sync.Mutex
	refs     map[uint32]int      // reference counts by block
	removing map[uint32]struct{} // blocks being punched
	fifo     []uint32            // copies stored since open, oldest first

	sliding sync.Mutex  // held while making room
	slid    atomic.Bool // copies were evicted since the last Acquire
}

// maxWindowBlocks limits fifo to 16 MiB, or 1 TiB of default-size blocks. Older copies are left to
// regular eviction.
const maxWindowBlocks = 4 << 20

// ref protects a block until release. It fails if the block is being removed.
func (t *relayWindow) ref(block uint32) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, goes := t.removing[block]; goes {
		return false
	}
	if t.refs == nil {
		t.refs = make(map[uint32]int)
	}
	t.refs[block]++
	return true
}

// beginRemove blocks new references until endRemove. It fails if the block is referenced.
func (t *relayWindow) beginRemove(block uint32) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.refs[block] > 0 {
		return false
	}
	if t.removing == nil {
		t.removing = make(map[uint32]struct{})
	}
	t.removing[block] = struct{}{}
	return true
}

func (t *relayWindow) endRemove(block uint32) {
	t.mu.Lock()
	delete(t.removing, block)
	t.mu.Unlock()
}

func (t *relayWindow) release(block uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.refs[block]--
	if t.refs[block] <= 0 {
		delete(t.refs, block)
	}
}

func (t *relayWindow) arrived(block uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.fifo) >= maxWindowBlocks {
		t.fifo = slices.Delete(t.fifo, 0, maxWindowBlocks/2)
	}
	t.fifo = append(t.fifo, block)
}

// oldest dequeues the next batch of unreferenced blocks.
func (t *relayWindow) oldest() (blocks []uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := max(minSlideCount, len(t.fifo)/slideShare)
	t.fifo = slices.DeleteFunc(t.fifo, func(block uint32) bool {
		if len(blocks) == n || t.refs[block] > 0 {
			return false
		}
		blocks = append(blocks, block)
		return true
	})
	return blocks
}

// Sliding window parameters.
const (
	windowShare   = 8  // slide once an object's copies fill 1/8 of the relay reserve
	slideShare    = 32 // evict 1/32 of them at a time, so blocks stay available to peers
	minSlideCount = 4  // minimum blocks per slide
	slideTries    = 4  // other writers may take the freed space
)

// slideUntil repeats try, evicting the object's oldest copies in between, and reports whether it succeeded. Concurrent
// callers wait rather than fail, because an owner must refetch any block it drops.
func (f *File) slideUntil(try func() bool) bool { return f.slideUpTo(slideTries, try) }

// slideUpTo is slideUntil with a limit on the number of evictions.
func (f *File) slideUpTo(tries int, try func() bool) bool {
	f.window.sliding.Lock()
	defer f.window.sliding.Unlock()
	for range tries {
		if try() {
			return true
		}
		if !f.d.ahead.evictRead() && !f.slide() {
			return false
		}
	}
	return try()
}

// slide evicts the object's oldest unreferenced copies, so that an object larger than the relay
// reserve can stream through it. It reports whether it freed any. window.sliding must be held.
func (f *File) slide() bool {
	d := f.d
	b := f.stored.Load()
	if b == nil {
		return false
	}
	share := d.space.read().relayReserve.Bytes / windowShare
	b.mu.Lock()
	large := b.use.copies.Bytes >= share && !b.shared
	b.mu.Unlock()
	if !large || f.discarded.Load() {
		return false
	}
	f.window.slid.Store(true)
	return b.punchOldest()
}

// punchOldest evicts the next batch of the window, and reports whether that freed any blocks.
func (b *blockFile) punchOldest() bool {
	f := b.f
	oldest := slices.DeleteFunc(f.window.oldest(), func(block uint32) bool { return !b.isCopy(block) })
	removed := b.punch(oldest)
	if held := slices.DeleteFunc(oldest, func(block uint32) bool { return !b.has(block) }); len(held) > 0 {
		f.window.mu.Lock()
		f.window.fifo = append(f.window.fifo, held...) // referenced; try again later
		f.window.mu.Unlock()
	}
	return removed > 0
}

// Slides reports whether the object is cached as a sliding window because the cache is full. In that state, the
// object's oldest copied blocks are evicted to make room for its new blocks.
func (f *File) Slides() bool { return f.window.slid.Load() }

// Window returns how many more bytes of the object the directory can hold at once without evicting
// owned data or the blocks of [File.HoldAhead].
func (f *File) Window() int64 {
	var here usage
	if b := f.stored.Load(); b != nil {
		b.mu.Lock()
		here = b.use
		b.mu.Unlock()
	}
	if f.Slides() {
		return max(0, here.copies.Bytes-f.AheadBytes())
	}
	l := f.d.space.read()
	aheadBytes := f.d.ahead.blocks.Load() * f.d.cfg.Geometry.BlockBytes
	return max(0, l.capacity.Bytes-l.cached.owned().Bytes-l.lent.copies.Bytes-aheadBytes)
}

// punch removes unreferenced blocks, deallocates them and returns their number. A concurrent read
// sees a checksum mismatch, retries and finds the block absent.
func (b *blockFile) punch(blocks []uint32) (n int) {
	for _, block := range blocks {
		if b.punchOne(block) {
			n++
		}
	}
	b.updateUsage()
	b.f.d.stats.PunchedBlocks.Add(int64(n))
	return n
}

// mayBeMapped reports whether the kernel may read the data file directly.
func (b *blockFile) mayBeMapped() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.shared
}

func (b *blockFile) punchOne(block uint32) bool {
	f := b.f
	g := f.d.cfg.Geometry
	stripe := b.stripe(block)
	stripe.Lock()
	defer stripe.Unlock()
	if !b.has(block) || !f.window.beginRemove(block) {
		return false
	}
	defer f.window.endRemove(block)
	if err := b.clear(block); err != nil {
		b.discard(err)
		return true
	}
	if b.mayBeMapped() { // since the caller checked
		return true
	}
	off := int64(block) * g.BlockBytes
	length := int64(g.BlockLen(f.obj.Size, block))
	if err := b.data.Punch(off, length); err != nil {
		f.d.log.Debug("punch hole", "object", f.id, "block", block, "error", err)
	}
	return true
}

// evictCopies removes the copies from a locked, partly owned object. If the file may be mapped, it
// moves the owned blocks to a new file instead. If no block is owned, it does nothing and returns false.
func (f *File) evictCopies() (keeps bool, err error) {
	if err := f.d.files.retryOnEMFILE(f.readFiles); err != nil {
		return false, err
	}
	b := f.stored.Load()
	if b == nil {
		return false, nil
	}
	var copies, owned []uint32
	for block := range b.bits.all {
		if f.owns(block) {
			owned = append(owned, block)
		} else {
			copies = append(copies, block)
		}
	}
	switch {
	case len(owned) == 0:
		f.stored.Store(nil)
		b.close()
		return false, nil
	case len(copies) > 0 && !b.shared:
		b.punch(copies)
	case len(copies) > 0:
		err = f.rewrite(b, owned)
	}
	f.loaded = true
	return true, err
}

// rewrite replaces a locked object's files with new ones holding only blocks. A crash loses the
// blocks not yet copied.
func (f *File) rewrite(old *blockFile, blocks []uint32) error {
	g := f.d.cfg.Geometry
	buf := make([]byte, g.BlockBytes)
	if err := f.d.removeFiles(f.id, false); err != nil {
		return err
	}
	f.stored.Store(nil)
	defer old.close()
	var sum [4]byte
	for _, block := range blocks {
		p := buf[:g.BlockLen(f.obj.Size, block)]
		if _, err := old.data.ReadAt(p, int64(block)*g.BlockBytes); err != nil {
			continue
		}
		if _, err := old.meta.ReadAt(sum[:], old.l.sums+4*int64(block)); err != nil {
			continue
		}
		crc := binary.LittleEndian.Uint32(sum[:])
		if chunk.Checksum(p) != crc {
			continue // skip damaged blocks
		}
		b, err := f.create()
		if err != nil {
			return err
		}
		if _, err := b.data.WriteAt(p, int64(block)*g.BlockBytes); err != nil {
			return err
		}
		if err := b.publish([]chunk.Block{{Index: block, CRC: crc}}, false); err != nil {
			return err
		}
	}
	if b := f.stored.Load(); b != nil {
		b.updateUsage()
	}
	return nil
}
