package cache

import (
	"math"
	"time"
)

// A space is the storage that a reference is charged to.
type space uint8

const (
	diskSpace space = iota
	memorySpace
	numSpaces
)

const (
	// unreadTTL is how long prefetched blocks stay referenced after their object was last active.
	unreadTTL = 30 * time.Second
	// refsPerBuffer bounds the heap used by references on disk to a few percent of the arena.
	refsPerBuffer = 64
)

// A blockRef protects a block from eviction between its arrival and its use. A reference is created before the
// block arrives, so it also reserves space. Its fields are guarded by object.mu.
type blockRef struct {
	space   space
	unread  bool // prefetched and not yet read
	readers int  // local waiters
	peers   int  // remote waiters

	page   *page // referenced, or nil
	onDisk bool  // held in the cache file
}

// ref returns the reference of a block, charging a new one to s. The caller holds o.mu.
func (o *object) ref(block uint32, s space) *blockRef {
	p := o.blockRefs[block]
	if p == nil {
		p = &blockRef{space: s}
		o.blockRefs[block] = p
		o.c.reserved[s].Add(1)
	}
	return p
}

// chargeRef moves the charge for a reference to s. The caller holds o.mu.
func (o *object) chargeRef(p *blockRef, s space) {
	o.c.reserved[p.space].Add(-1)
	p.space = s
	o.c.reserved[p.space].Add(1)
}

// trimRef releases what the remaining users of p do not need. The caller holds o.mu.
func (o *object) trimRef(block uint32, p *blockRef) {
	unused := !p.unread && p.readers == 0 && p.peers == 0
	if unused || (p.peers == 0 && p.page != nil && p.page.relay) {
		o.setReferencedPage(p, nil)
	}
	if !unused {
		return
	}
	if p.onDisk {
		o.disk.file.Unref(block)
	}
	delete(o.blockRefs, block)
	o.c.reserved[p.space].Add(-1)
}

// setReferencedPage makes p reference pg, which may be nil. The caller holds o.mu.
func (o *object) setReferencedPage(p *blockRef, pg *page) {
	if pg != nil {
		o.c.pages.ref(pg)
	}
	if p.page != nil {
		o.c.pages.unref(p.page)
	}
	p.page = pg
}

// moveRefToDisk makes the block's reference, if any, hold the copy on disk instead of the one in memory.
// It reports whether the copy in memory is now redundant.
func (o *object) moveRefToDisk(block uint32) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	p := o.blockRefs[block]
	stored := o.disk.has(block)
	switch {
	case p == nil:
		return stored
	case !stored: // the disk rejected the block, so it occupies memory
		o.chargeRef(p, memorySpace)
		return false
	case p.space == memorySpace && p.page != nil:
		return false
	}
	p.onDisk = p.onDisk || o.disk.file.Hold(block)
	if p.onDisk {
		o.setReferencedPage(p, nil)
	}
	return p.onDisk && p.peers == 0
}

// fitsOnDisk reports whether another chunk of o can be referenced on disk.
func (o *object) fitsOnDisk() bool {
	return o.disk.admits() &&
		o.disk.capacity.Load()-o.c.reserved[diskSpace].Load() >= int64(o.c.cfg.Geometry.BlocksPerChunk())
}

// freeMemory returns how many more blocks can be referenced in memory. It may be negative.
func (c *Cache) freeMemory() int64 {
	return c.pages.max.Load() - int64(c.pages.maxOwned) - c.reserved[memorySpace].Load()
}

// prefetchSpace returns how many more unread blocks o may have, and where.
//
// Prefetching uses at most three quarters of a space, and all borrowed memory. An object may hold twice as much as
// remains free, so that an early reader leaves a share for later ones (Choudhury and Hahne, "Dynamic queue length
// thresholds for shared-memory packet switches", 1998).
func (o *object) prefetchSpace() (blocks int64, s space) {
	c := o.c
	var capacity [numSpaces]int64
	// A reader must not come to depend on a disk that is behind.
	behind := c.diskIsBehind()
	hasReader := o.position.Load() >= 0
	if o.disk.admits() && !behind && (!hasReader || !o.disk.writes.lags(memoryLoad)) {
		capacity[diskSpace] = min(o.disk.capacity.Load(), int64(c.cfg.Arena.Buffers())*refsPerBuffer)
	}
	capacity[diskSpace] = capacity[diskSpace] * 3 / 4
	capacity[memorySpace] = c.pages.max.Load() - int64(c.pages.maxOwned+(c.pages.fixed-c.pages.maxOwned+3)/4)
	free := func(s space) int64 { return capacity[s] - c.reserved[s].Load() }
	if free(memorySpace) > free(diskSpace) {
		s = memorySpace
	}
	blocks = (2*free(s) - o.unread.Load()) / 3
	if behind && !hasReader { // the memory is for the files that are being read
		blocks = min(blocks, int64(c.cfg.Geometry.BlocksPerChunk())-o.unread.Load())
	}
	return max(0, blocks), s
}

// refUnread references a block until it is read. The caller holds o.mu.
func (o *object) refUnread(block uint32, s space) {
	if p := o.ref(block, s); !p.unread {
		p.unread = true
		o.unread.Add(1)
	}
	if o.expiry == nil {
		o.expiry = time.AfterFunc(unreadTTL, o.expireUnread)
	}
}

// clearUnread undoes refUnread. The caller holds o.mu.
func (o *object) clearUnread(block uint32) {
	if p := o.blockRefs[block]; p != nil && p.unread {
		p.unread = false
		o.unread.Add(-1)
		o.trimRef(block, p)
	}
}

// releaseUnread undoes refUnread for the blocks [first, end) and lets the scheduler use the space.
func (o *object) releaseUnread(first, end uint32) {
	if o.unread.Load() == 0 {
		return
	}
	o.mu.Lock()
	if int64(end-first) <= int64(len(o.blockRefs)) {
		for b := first; b < end; b++ {
			o.clearUnread(b)
		}
	} else {
		for b := range o.blockRefs {
			if first <= b && b < end {
				o.clearUnread(b)
			}
		}
	}
	if o.unread.Load() == 0 && o.expiry != nil && o.expiry.Stop() {
		o.expiry = nil
	}
	o.mu.Unlock()
	o.c.sched.poll()
}

// expireUnread releases the blocks that the reader skipped, or all blocks if it has stopped.
func (o *object) expireUnread() {
	end := uint32(max(0, o.position.Load()))
	if o.inactive() {
		o.suspended.Store(true)
		end = math.MaxUint32
	}
	o.releaseUnread(0, end)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.unread.Load() > 0 {
		o.expiry.Reset(unreadTTL)
	} else {
		o.expiry = nil
	}
}
