package cache

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/meter"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// ServeBlocks implements [chunk.BlockServer].
func (c *Cache) ServeBlocks(ctx context.Context, req chunk.Request, send func(chunk.BlockRef) error) error {
	g := c.cfg.Geometry
	whole := g.ChunkSpan(req.Object.Size, g.ChunkOf(req.Span.First))
	if req.Span.Count == 0 || !whole.Contains(req.Span.First) || req.Span.Count > whole.End()-req.Span.First {
		return fmt.Errorf("serve %s: %v are not within one chunk", req.Object.URI(), req.Span)
	}
	if err := c.serve(ctx, req, send); err != nil {
		return fmt.Errorf("serve %s: %w", req.Object.URI(), err)
	}
	return nil
}

func (c *Cache) serve(ctx context.Context, req chunk.Request, send func(chunk.BlockRef) error) error {
	isRead := req.Priority < chunk.Bulk // a move, or the copy of a save, is no sign that the data is needed
	if isRead {
		if sent, err := c.serveWhole(ctx, req, send); sent {
			return err
		}
	}
	o, err := c.acquire(req.Object, req.ID)
	if err != nil {
		return err
	}
	defer o.release()
	if isRead {
		o.markRead()
	}
	if err := o.serve(ctx, req, send); err != nil {
		return err
	}
	o.disk.releaseAhead(req.Span)
	return nil
}

func (o *object) serve(ctx context.Context, req chunk.Request, send func(chunk.BlockRef) error) error {
	incomplete := chunk.ErrNotCached
	if req.Level <= chunk.LevelOwner {
		req.OnlyIfCached = true // there is no lower level at which to start a fetch
	}
	if !req.OnlyIfCached && o.c.cfg.OriginUnreachable(objstore.BucketOf(o.Object)) {
		req.OnlyIfCached = true
		incomplete = chunk.ErrOriginUnreachable
	}
	awaited := o.missing(req.Span)
	if req.Cost != nil {
		req.Cost = &o.peerCost // a fetch outlives a request that is redirected or canceled
	}
	w := o.addWaiter(&waiter{req: req, remote: true, refs: true}, chunk.NewBlockSet(o.c.cfg.Geometry, req.Span))
	defer w.close()
	for {
		ready, upstream, err := w.next(ctx)
		if ready.Empty() {
			if req.OnlyIfCached && (err != nil || w.skipped) {
				return cmp.Or(ctx.Err(), incomplete)
			}
			return err
		}
		progress := false
		for b := range ready.All() {
			from, ok, err := o.sendBlock(b, func(ref chunk.BlockRef) error {
				ref.Hit = !awaited.Has(b)
				ref.Charged = req.Cost != nil && o.takePeerCost(int64(ref.Len))
				err := send(ref)
				if err != nil && ref.Charged {
					o.peerCost.Add(int64(ref.Len))
				}
				return err
			})
			if err != nil {
				return err
			}
			if awaited.Has(b) {
				from = upstream
			}
			w.finish(b, ok)
			if awaited.Has(b) && o.disk.has(b) {
				o.dropIfStored(b) // the write has overtaken this peer
			}
			if ok {
				o.countServed(b, from)
				progress = true
			}
		}
		if !progress {
			_ = backoff.Sleep(ctx, minBackoff) // let other transfers free memory
		}
	}
}

// takePeerCost subtracts n bytes from o.peerCost, and reports whether it had that many.
func (o *object) takePeerCost(n int64) bool {
	for cost := o.peerCost.Load(); cost >= n; cost = o.peerCost.Load() {
		if o.peerCost.CompareAndSwap(cost, cost-n) {
			return true
		}
	}
	return false
}

// DeferCost implements [chunk.OwnerFetcher].
func (c *Cache) DeferCost(id chunk.ObjectID, n int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if o := c.objects[id]; o != nil {
		o.peerCost.Add(n)
	}
}

// sendBlock sends a block from memory or disk. It reports false on a miss.
func (o *object) sendBlock(block uint32, send func(chunk.BlockRef) error) (from Source, ok bool, err error) {
	if p := o.c.pages.get(pageKey{o.id, block}); p != nil {
		defer o.c.pages.unref(p)
		return FromMemory, true, send(chunk.BlockRef{Index: block, CRC: p.CRC, Len: len(p.Data), Data: p.Data})
	}
	// Hold fails during an eviction, so a failure of Ref after it is a read error.
	if !o.disk.has(block) || !o.disk.file.Hold(block) {
		return 0, false, nil
	}
	defer o.disk.file.Unref(block)
	ref, ok := o.disk.ref(block)
	if !ok {
		if o.disk.has(block) {
			o.disk.markUnreadable(block)
		}
		return 0, false, nil
	}
	defer o.disk.file.Unref(block)
	return FromDisk, true, send(ref)
}

// Promote raises the running fetches that overlap span to [chunk.Demand] priority.
func (c *Cache) Promote(id chunk.ObjectID, span chunk.Span) {
	c.mu.Lock()
	o := c.objects[id]
	c.mu.Unlock()
	if o == nil {
		return
	}
	g := c.cfg.Geometry
	o.mu.Lock()
	defer o.mu.Unlock()
	if fl := o.flights[g.ChunkOf(span.First)*g.BlocksPerChunk()]; fl != nil {
		for _, f := range fl.fetches {
			if overlap(f.req.Span, span) {
				f.ticket.Promote()
			}
		}
	}
}

// CachedBlocks returns how many blocks of span are in memory or on disk.
func (c *Cache) CachedBlocks(obj chunk.Object, id chunk.ObjectID, span chunk.Span) (n uint32) {
	o, err := c.acquire(obj, id)
	if err != nil {
		return 0
	}
	defer o.release()
	for b := span.First; b < span.End(); b++ {
		if o.has(b) {
			n++
		}
	}
	return n
}

var _ chunk.Inventory = (*Cache)(nil)

// Lacks implements [chunk.Inventory]. It looks in the order in which blocks move, so that it cannot miss one.
func (c *Cache) Lacks(id chunk.ObjectID) bool {
	c.mu.Lock()
	_, inUse := c.objects[id]
	c.mu.Unlock()
	if inUse {
		return false
	}
	for b := range c.cfg.Geometry.BlocksPerChunk() {
		if c.pages.has(pageKey{id, b}) {
			return false
		}
	}
	if c.cfg.Disk == nil {
		return true
	}
	f, err := c.cfg.Disk.Find(id)
	if err != nil {
		return true // absent, or on a disk that could not serve it either
	}
	defer f.Release()
	return f.CachedBytes() == 0
}

// OriginProgress returns the total bytes received from origins, the number of responses in progress, and a moving
// average of the download speed per response, in blocks per second. The speed is 0 until a response is complete.
func (c *Cache) OriginProgress() (bytes, responses int64, recentRate float64) {
	if origin, ok := c.cfg.Origin.(*OriginFetcher); ok {
		responses = origin.responses.Load()
		if blockTime := time.Duration(origin.blockTime.Load()); blockTime > 0 {
			recentRate = 1 / blockTime.Seconds()
		}
	}
	return c.stats.FetchedBytes[FromOrigin].Load(), responses, recentRate
}

// DiskProgress returns the meter readings for opens, reads and writes on the cache disks. Each open counts as one
// block. Passthrough reads are not included.
func (c *Cache) DiskProgress() (opens, reads, writes meter.Reading) {
	return c.diskOpens.Read(), c.diskReads.Read(), c.diskWrites.Read()
}

// DiskWriteMeter returns the meter that runs during each write to the disk tier.
func (c *Cache) DiskWriteMeter() *meter.Meter { return &c.diskWrites }

// TestOrigin downloads and discards the blocks of req in order to measure the origin, even if they are cached or in
// flight. It increments blocks for each block that arrives, and returns the origin's error.
func (c *Cache) TestOrigin(ctx context.Context, req chunk.Request, blocks *atomic.Int64) error {
	return c.cfg.Origin.Fetch(objstore.AsTestDownload(ctx), req, func(b chunk.Block) error {
		c.stats.FetchedBytes[FromOrigin].Add(int64(len(b.Data)))
		blocks.Add(1)
		return nil
	})
}

// Suspect implements [chunk.BlockServer].
func (c *Cache) Suspect(id chunk.ObjectID, block uint32) {
	if p := c.pages.get(pageKey{id, block}); p != nil {
		if chunk.Checksum(p.Data) != p.CRC {
			c.pages.drop(p.key)
			c.stats.CorruptBlocks.Add(1)
		}
		c.pages.unref(p)
	}
	if c.cfg.Disk == nil {
		return
	}
	f, err := c.cfg.Disk.Find(id)
	if err != nil {
		return // not on disk
	}
	defer f.Release()
	had := f.Has(block)
	f.Suspect(block)
	if had && !f.Has(block) {
		c.stats.CorruptBlocks.Add(1)
	}
}
