package cache

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// maxDirtyBytes bounds the write-behind queues of a node. The page cache absorbs longer
	// bursts. Beyond the bound, fetches wait for their writes and so slow down to the disk.
	maxDirtyBytes = 64 << 20
	// hotBytes is how far ahead of its reader a written block stays in memory, which saves
	// reading and verifying it again.
	hotBytes = 32 << 20
	// maxUnreadable is the number of unreadable blocks at which the whole file is ignored.
	maxUnreadable = 4096
)

// A diskFile adds write-behind and error handling to a TierFile. The methods has, admits and flush
// accept a nil receiver, which stands for an object without a cache file.
type diskFile struct {
	obj  *object
	file TierFile

	rejected   atomic.Bool  // the latest write failed
	capacity   atomic.Int64 // file.Window after the latest write, in blocks
	unreadable sync.Map     // set of blocks that are present but cannot be read
	readErrors atomic.Int64 // size of unreadable

	mu              sync.Mutex // no lock but Cache.mu is acquired under it
	queue           []*page    // referenced
	queued, written int64      // blocks so far; a writer runs while they differ
	progress        sync.Cond  // signaled when written grows
}

func newDiskFile(o *object, file TierFile) *diskFile {
	d := &diskFile{obj: o, file: file}
	d.progress.L = &d.mu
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

// admits reports whether the next write is expected to succeed.
func (d *diskFile) admits() bool { return d != nil && !d.rejected.Load() }

// read fills p from offset off, which is within block. It reports false on a miss.
func (d *diskFile) read(p []byte, off int64, block uint32) bool {
	_, err := d.file.ReadAt(p, off)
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

func (d *diskFile) markUnreadable(block uint32) {
	d.obj.c.stats.DiskErrors.Add(1)
	if _, known := d.unreadable.LoadOrStore(block, nil); !known {
		d.readErrors.Add(1)
	}
}

// write stores consecutive blocks.
func (d *diskFile) write(run ...chunk.Block) {
	o, c := d.obj, d.obj.c
	err := d.file.PutRun(run)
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

// writeBehind writes p in the background and takes over the caller's reference to it. If it reports
// that the queues are full, the caller must flush before it adds more.
//
// One goroutine drains a file's queue. The kernel serializes buffered writes to a file, so more
// would only spin on the inode lock.
func (d *diskFile) writeBehind(p *page) (full bool) {
	c := d.obj.c
	full = c.dirty.Add(1) > min(maxDirtyBytes/c.cfg.Geometry.BlockBytes, int64(c.pages.max/4))
	d.mu.Lock()
	async := d.written < d.queued || d.obj.spawn(d.drain)
	if async {
		d.queue = append(d.queue, p)
		d.queued++
	}
	d.mu.Unlock()
	if !async {
		d.writePages([]*page{p})
	}
	return full
}

// drain writes queued pages until there are none.
func (d *diskFile) drain() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for len(d.queue) > 0 {
		batch := d.queue
		d.queue = nil
		d.mu.Unlock()
		d.writePages(batch)
		d.mu.Lock()
		d.written += int64(len(batch))
		d.progress.Broadcast()
	}
}

// writePages writes dirty pages, one call per run within a chunk, and releases them.
func (d *diskFile) writePages(pages []*page) {
	o, g := d.obj, d.obj.c.cfg.Geometry
	slices.SortFunc(pages, func(a, b *page) int { return cmp.Compare(a.Index, b.Index) })
	var run []chunk.Block
	for i, p := range pages {
		run = append(run, p.Block)
		if next := p.Index + 1; i+1 < len(pages) && pages[i+1].Index == next && next%g.BlocksPerChunk() != 0 {
			continue
		}
		d.write(run...)
		for _, p := range pages[i+1-len(run) : i+1] {
			if o.moveRefToDisk(p.Index) && !o.hot(p.Index) {
				o.c.pages.drop(p.key)
			}
			o.c.pages.unref(p)
			o.c.dirty.Add(-1)
		}
		run = run[:0]
	}
}

// flush waits until the blocks queued so far have been written.
func (d *diskFile) flush() {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for target := d.queued; d.written < target; {
		d.progress.Wait()
	}
}
