package cache

import (
	"slices"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A writeMode is a way to store a block that is in memory.
type writeMode uint8

const (
	writeBuffered writeMode = iota // through the page cache, for a later read
	writeDirect                    // bypassing the page cache, because the reader uses the copy in memory
	writeNever                     // another node keeps the block, and it is read once or the disk is behind
)

// An arrival describes a block that has just arrived in memory.
type arrival struct {
	fromOrigin bool
	readOnce   bool // this node is not expected to read it a second time
	optional   bool // another node owns it, and a copy on this disk would be useless or too slow
	needsDisk  bool // a caller is fetching it in order to store it

	diskLags   bool // the disk does not keep up with the fetches
	shortQueue bool // little data waits to be written

	hasReader bool // a program has begun to read the object
	readahead bool // it was fetched for an open file, not for one that may be opened later
	skipped   bool // the reader has already passed it

	referenced  bool // it has a blockRef, which can keep it in memory; the remaining fields describe that
	memoryFull  bool // it has reserved no memory, and there is none to spare
	unread      bool // it was prefetched, and has not been read
	readerWaits bool
	peerWaits   bool
}

// chooseWriteMode decides how to store the block. A buffered write is always safe. The other modes cost less, but rely
// on the copy in memory, so they suit only a block that is about to be used.
func (a arrival) chooseWriteMode() writeMode {
	if a.needsDisk {
		return writeBuffered
	}
	if !a.referenced {
		// Nobody waits for this block, but a reader may wait for the next one, which a lagging disk would hold up.
		if a.optional && a.diskLags && a.hasReader {
			return writeNever
		}
		return writeBuffered
	}
	if a.memoryFull {
		return writeBuffered
	}

	readerApproaches := (a.hasReader || a.readOnce) && !a.skipped
	streamed := a.unread && a.readahead && readerApproaches
	usedSoon := streamed || a.readerWaits || a.peerWaits
	mayBeReadAgain := a.fromOrigin && !a.readOnce && !a.peerWaits
	switch {
	case a.optional && usedSoon:
		return writeNever
	case mayBeReadAgain && a.shortQueue:
		return writeBuffered // a second read then finds the block in the page cache
	case streamed:
		return writeDirect
	}
	return writeBuffered
}

// prepareWrite returns how to store a block that has just arrived in memory. If the mode relies on the copy in memory,
// it charges the block's reference to memory, where the block then stays until it is used.
func (f *fetch) prepareWrite(block uint32, from Source) writeMode {
	o, c := f.obj, f.obj.c
	firstRead := from == FromPeer && o.firstRead.Load()
	a := arrival{
		fromOrigin: from == FromOrigin,
		readOnce:   firstRead || (f.file != nil && f.file.isReadOnce()),
		diskLags:   o.disk.writes.lags(omitLoad) || c.dirtyLoad() >= fullLoad,
	}
	uselessCopy := a.readOnce && from == FromPeer
	a.optional = (uselessCopy || a.diskLags) && !c.cfg.Owns(o.Object, o.id, block)
	if a.optional && a.diskLags && o.position.Load() >= 0 {
		c.omittedAt.Store(time.Now().UnixNano()) // see behindTime
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	f.describeUse(&a, block)
	mode := a.chooseWriteMode()
	if a.referenced && mode != writeBuffered {
		o.chargeRef(o.blockRefs[block], memorySpace)
		if mode == writeNever && firstRead {
			o.omitted.Store(true)
		}
	}
	return mode
}

// describeUse completes a with who will use the block, and where it could wait for them. The caller holds object.mu.
func (f *fetch) describeUse(a *arrival, block uint32) {
	o, c := f.obj, f.obj.c
	position := o.position.Load()
	a.needsDisk = slices.ContainsFunc(f.flight.waiters, (*waiter).needsDisk)
	a.shortQueue = o.disk.writes.load() < eagerLoad
	a.hasReader = position >= 0
	a.readahead = f.req.Priority <= chunk.Readahead
	a.skipped = int64(block) < position && !o.rewound.Load() // ranks that read slices have no common position
	ref := o.blockRefs[block]
	if ref == nil {
		return
	}
	a.referenced = true
	a.memoryFull = ref.space != memorySpace && c.reserved[memorySpace].Load() >= c.pages.max.Load()*3/4
	a.unread = ref.unread
	a.readerWaits = ref.readers > 0
	a.peerWaits = ref.peers > 0
}

// needsDisk reports whether the purpose of w is to store its blocks.
func (w *waiter) needsDisk() bool { return !w.refs && w.buf == nil }
