package cache

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// A block at most hotBytes ahead of its reader stays in memory after it is written to disk. That saves reading and
	// verifying it again.
	hotBytes = 32 << 20
	// maxUnreadable is the number of unreadable blocks at which the whole file is ignored.
	maxUnreadable = 4096
)

// A diskFile adds write-behind and error handling to a TierFile. The methods has, isComplete, admits,
// refusesWrites, aheadBytes, releaseAhead and flush accept a nil receiver, which stands for an object without a cache
// file.
type diskFile struct {
	obj   *object
	file  TierFile
	ahead aheadHolder // file, or nil

	rejected   atomic.Bool  // the latest write failed
	capacity   atomic.Int64 // file.Window after the latest write, in blocks
	unreadable sync.Map     // set of blocks that are present but cannot be read
	readErrors atomic.Int64 // size of unreadable

	writes writeQueue
}

func newDiskFile(o *object, file TierFile) *diskFile {
	d := &diskFile{obj: o, file: file}
	d.ahead, _ = file.(aheadHolder)
	d.writes = writeQueue{obj: o, write: d.writeRun}
	d.rejected.Store(o.c.diskRejected.Load())
	d.capacity.Store(file.Window() / o.c.cfg.Geometry.BlockBytes)
	return d
}

// has reports whether a block is on disk and not known to be unreadable.
func (d *diskFile) has(block uint32) bool {
	if d == nil || !d.file.Has(block) {
		return false
	}
	n := d.readErrors.Load()
	if n == 0 {
		return true
	}
	_, bad := d.unreadable.Load(block)
	return !bad && n < maxUnreadable
}

// isComplete reports whether has is true for every block.
func (d *diskFile) isComplete() bool {
	return d != nil && d.file.CachedBytes() == d.obj.Size && d.readErrors.Load() == 0
}

// admits reports whether the next write is expected to succeed.
func (d *diskFile) admits() bool { return d != nil && !d.rejected.Load() }

// refusesWrites reports whether the disk has failed, so that no write can succeed.
func (d *diskFile) refusesWrites() bool {
	if d == nil {
		return false
	}
	file, canFail := d.file.(fallibleFile)
	return canFail && file.RefusesWrites()
}

// aheadBytes returns the size of the blocks that wait for a reader in the relay reserve.
func (d *diskFile) aheadBytes() int64 {
	if d == nil || d.ahead == nil {
		return 0
	}
	return d.ahead.AheadBytes()
}

// releaseAhead ends the wait of those blocks that are in s.
func (d *diskFile) releaseAhead(s chunk.Span) {
	if d != nil && d.ahead != nil {
		d.ahead.ReleaseAhead(s)
	}
}

// read fills p from offset off, which is within block. It reports false on a miss.
func (d *diskFile) read(p []byte, off int64, block uint32) bool {
	d.obj.c.diskReads.Begin()
	_, err := d.file.ReadAt(p, off)
	d.obj.c.diskReads.End(1)
	switch c := d.obj.c; {
	case err == nil:
		return true
	case errors.Is(err, chunk.ErrCorrupt):
		c.stats.CorruptBlocks.Add(1)
		c.cfg.Logger.Warn("cached block is corrupt; fetching it again",
			"op", "read", "object", d.obj.URI(), "block", block, "error", err)
	case d.file.Has(block):
		d.markUnreadable(block)
		c.cfg.Logger.Warn("cannot read cached block; fetching it again",
			"op", "read", "object", d.obj.URI(), "block", block, "error", err)
	}
	return false
}

// readRun is like [TierFile.ReadRun].
func (d *diskFile) readRun(run []chunk.Block) error {
	d.obj.c.diskReads.Begin()
	defer d.obj.c.diskReads.End(len(run))
	return d.file.ReadRun(run)
}

// ref is like [TierFile.Ref], and arranges for the reads of the block to be timed.
func (d *diskFile) ref(block uint32) (chunk.BlockRef, bool) {
	reads := &d.obj.c.diskReads
	reads.Begin()
	defer reads.End(1)
	ref, ok := d.file.Ref(block)
	ref.Reads = reads
	return ref, ok
}

func (d *diskFile) markUnreadable(block uint32) {
	d.obj.c.stats.DiskErrors.Add(1)
	if _, known := d.unreadable.LoadOrStore(block, nil); !known {
		d.readErrors.Add(1)
	}
}

// write stores consecutive blocks that have just arrived.
func (d *diskFile) write(mode writeMode, run ...chunk.Block) {
	d.writeWith(func(run []chunk.Block) error { return d.file.Store(run, d.obj.arrival(), mode == writeDirect) }, run)
}

// writeAgain stores a block that has been in memory for a while. For a reader, that must not count as another download.
func (d *diskFile) writeAgain(b chunk.Block) {
	if d.obj.arrival().Cause == evict.Read {
		d.writeWith(d.file.PutRun, []chunk.Block{b})
	} else {
		d.write(writeBuffered, b)
	}
}

// writeWith stores consecutive blocks with put, and updates the state of the file.
func (d *diskFile) writeWith(put func([]chunk.Block) error, run []chunk.Block) {
	o, c := d.obj, d.obj.c
	c.diskWrites.Begin()
	err := put(run)
	stored := 0 // a refusal takes no time, and would make the disks of other nodes seem slow
	for _, b := range run {
		if err == nil || d.file.Has(b.Index) {
			stored++
		}
	}
	c.diskWrites.End(stored)
	d.rejected.Store(err != nil)
	c.diskRejected.Store(err != nil)
	d.capacity.Store(d.file.Window() / c.cfg.Geometry.BlockBytes)
	o.traffic.cached.Store(d.file.CachedBytes())
	for _, b := range run {
		if err != nil && !d.file.Has(b.Index) && c.stats.NotAdmitted.Add(1) == 1 {
			c.cfg.Logger.Info("disk rejected a block; serving it from memory",
				"object", o.URI(), "block", b.Index, "error", err)
		}
	}
}

// writeRun stores a run and releases its pages.
func (d *diskFile) writeRun(r *run) {
	o := d.obj
	blocks := make([]chunk.Block, len(r.pages))
	for i, p := range r.pages {
		blocks[i] = p.Block
	}
	d.write(r.mode, blocks...)
	for _, p := range r.pages {
		o.dropIfStored(p.Index)
		o.c.pages.unref(p)
	}
}

// dropIfStored frees the page of a block that is on disk, unless a peer or a reader is about to use it.
func (o *object) dropIfStored(block uint32) {
	if o.moveRefToDisk(block) && !o.hot(block) {
		o.c.pages.dropStored(pageKey{o.id, block})
	}
}

// flush waits until the blocks queued so far have been written.
func (d *diskFile) flush() {
	if d != nil {
		d.writes.flush()
	}
}
