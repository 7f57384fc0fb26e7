package cache

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// loadingWait is how long a read waits for buffers (see maxLoading) before it falls back to copying. A working disk
// serves a thousand queued reads in less time, and a hung disk must not block reads from other disks.
const loadingWait = 200 * time.Millisecond

// maxLoading returns how many arena buffers may hold blocks from disk for replies. They come out of
// the quarter that is kept for receiving.
func (c *Cache) maxLoading() int64 { return int64(c.cfg.Arena.Buffers() / 16) }

// reserveLoading reserves n of the maxLoading buffers and reports whether it did. It waits up to loadingWait, because
// the fallback, a copying read, would wait for the same disk and cost more.
func (c *Cache) reserveLoading(ctx context.Context, n int64) bool {
	if n > c.maxLoading() {
		return false
	}
	if c.loading.TryAcquire(n) {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, loadingWait)
	defer cancel()
	return c.loading.Acquire(ctx, n) == nil
}

// A blockView gives a reader the consecutive blocks of a span in arena buffers.
type blockView struct {
	obj    *object
	blocks []chunk.Block
	pages  []*page // by position in blocks: a referenced page, or nil for a buffer read from disk
	loaded int64   // charged to Cache.loading
}

// view returns the blocks of span from memory and disk. It reports false if one is missing or there
// are too few buffers. In either case the caller must release the view.
func (o *object) view(ctx context.Context, span chunk.Span) (_ *blockView, ok bool) {
	c := o.c
	v := &blockView{obj: o, blocks: make([]chunk.Block, span.Count), pages: make([]*page, span.Count)}
	var onDisk int64
	for i := range span.Count {
		index := span.First + i
		v.pages[i] = c.pages.get(pageKey{o.id, index})
		switch {
		case v.pages[i] != nil:
			v.blocks[i] = v.pages[i].Block
		case o.disk.has(index):
			v.blocks[i].Index = index
			onDisk++
		default:
			return v, false
		}
	}
	if onDisk == 0 {
		return v, true
	}
	trace := activity.From(ctx)
	defer trace.Set(trace.Set(activity.Disk))
	if !c.reserveLoading(ctx, onDisk) {
		return v, false
	}
	v.loaded = onDisk
	return v, v.load()
}

// load reads the blocks that have no page from disk, and reports whether it succeeded.
func (v *blockView) load() bool {
	o, c := v.obj, v.obj.c
	for i, b := range v.blocks {
		if v.pages[i] != nil {
			continue
		}
		buf := c.cfg.Arena.TryGet()
		if buf == nil {
			return false
		}
		v.blocks[i].Data = buf[:c.cfg.Geometry.BlockLen(o.Size, b.Index)]
	}
	for first := 0; first < len(v.blocks); {
		end := first
		for end < len(v.blocks) && v.pages[end] == nil {
			end++
		}
		if end > first && o.disk.readRun(v.blocks[first:end]) != nil {
			return false // a read that copies will find the cause and handle it
		}
		first = end + 1
	}
	return true
}

// consume returns the n bytes at offset off of the object and records that they were read.
func (v *blockView) consume(trace *activity.Trace, off int64, n int) (parts [][]byte) {
	o, pages := v.obj, v.obj.c.pages
	parts = make([][]byte, len(v.blocks))
	for i, b := range v.blocks {
		start := int64(b.Index) * o.c.cfg.Geometry.BlockBytes
		end := min(int64(len(b.Data)), off+int64(n)-start)
		parts[i] = b.Data[max(0, off-start):end]
		atEnd := end == int64(len(b.Data))
		tier := FromMemory
		if v.pages[i] == nil {
			tier = FromDisk
		}
		o.countRead(trace, b.Index, len(parts[i]), atEnd, tier)
		switch {
		case tier == FromMemory && v.pages[i].kept.Load():
		case tier == FromMemory && atEnd && o.disk.has(b.Index):
			pages.drop(v.pages[i].key) // reuse the buffer while it is in the CPU cache
		case tier == FromMemory && !atEnd && o.disk.admits():
			pages.markSpare(v.pages[i])
		case tier == FromDisk && !atEnd:
			pages.addSpare(o, b) // for the next small read
		}
	}
	return parts
}

func (v *blockView) release() {
	c := v.obj.c
	for i, b := range v.blocks {
		if v.pages[i] != nil {
			c.pages.unref(v.pages[i])
		} else if b.Data != nil {
			c.cfg.Arena.Put(b.Data)
		}
	}
	if v.loaded > 0 {
		c.loading.Release(v.loaded)
	}
}
