package cache

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// An object of one block needs no prefetching, no pages and no shared state once the cluster has it. Its reader gets it
// into one buffer, with one call to the disk and at most one request to a peer. Whatever that cannot deliver is left to
// a [File], which downloads, stores, retries and reports errors.

// A WholeTier is a [Tier] that can read an object of one block without opening it.
type WholeTier interface {
	// ReadWhole returns the verified block in a part of buf, which is an arena buffer, and records the use. The block
	// is empty if the object is absent. After an error, the caller must not reuse buf, and should call Acquire.
	ReadWhole(obj chunk.Object, id chunk.ObjectID, owned bool, buf []byte) (chunk.Block, error)
}

// A Whole holds the content of a small object. The caller must release it.
type Whole struct {
	c      *Cache
	block  chunk.Block
	buf    []byte // from the arena; nil if the block is on the heap
	source Source
}

// Read returns up to n bytes at off, which is less than the object's size, and counts them as read.
func (w *Whole) Read(off, n int64) ([]byte, activity.Source) {
	data := w.block.Data[off:min(off+n, int64(len(w.block.Data)))]
	from := w.source
	if from == throughOwner {
		from = FromPeer
	}
	w.c.stats.ReadBytes[from].Add(int64(len(data)))
	w.c.stats.ReadOps[from].Add(1)
	return data, w.source.forReader()
}

// WasCached reports whether a node had the object, so that the read did not wait for the origin.
func (w *Whole) WasCached() bool { return w.source != throughOwner }

// Release frees the content.
func (w *Whole) Release() {
	if w.buf != nil {
		w.c.cfg.Arena.Put(w.buf)
		w.c.wholes.buffers.Add(-1)
		w.buf = nil
	}
}

// wholeReads holds the state that all whole reads of a cache share.
type wholeReads struct {
	tier    WholeTier    // may be nil
	buffers atomic.Int64 // in use; at most Cache.maxLoading

	mu      sync.Mutex
	fetches map[chunk.ObjectID]*wholeFetch
}

// A wholeFetch lets simultaneous readers share one request.
type wholeFetch struct {
	done   chan struct{}
	joined int   // readers; guarded by wholeReads.mu
	result Whole // without data after a failure
}

// newWhole returns a Whole with an empty buffer, or nil if obj needs a File. That is also the case if the object is
// open or in memory, because a File then has the block or is about to get it.
func (c *Cache) newWhole(obj chunk.Object, id chunk.ObjectID) *Whole {
	if c.wholes.tier == nil || obj.Size <= 0 || obj.Size > c.cfg.Geometry.BlockBytes {
		return nil
	}
	c.mu.Lock()
	needsFile := c.closed || c.objects[id] != nil
	c.mu.Unlock()
	if needsFile || c.pages.has(pageKey{id, 0}) {
		return nil
	}
	if c.wholes.buffers.Add(1) <= c.maxLoading() {
		if buf := c.cfg.Arena.TryGet(); buf != nil {
			return &Whole{c: c, buf: buf, source: FromDisk}
		}
	}
	c.wholes.buffers.Add(-1)
	return nil
}

// readDisk fills w if the disk has the object. It reports false if the object needs a File.
func (w *Whole) readDisk(ctx context.Context, obj chunk.Object, id chunk.ObjectID, owned bool) bool {
	trace := activity.From(ctx)
	defer trace.Set(trace.Set(activity.Disk))
	reads := &w.c.diskReads
	reads.Begin()
	block, err := w.c.wholes.tier.ReadWhole(obj, id, owned, w.buf)
	reads.End(min(1, len(block.Data)))
	w.block = block
	return err == nil
}

// ReadWhole returns the content of the object of req, or nil if the caller must open a [File]. It uses only the fields
// Object, Access, Cost and Requests. Like [File.StoreOnSecondRead], it does not store what a peer sends. The caller
// must have authorized the read.
func (c *Cache) ReadWhole(ctx context.Context, req chunk.Request) *Whole {
	req.ID = req.Object.ID()
	w := c.newWhole(req.Object, req.ID)
	if w == nil {
		return nil
	}
	owned := c.cfg.OwnsPart(req.Object, req.ID)
	if w.readDisk(ctx, req.Object, req.ID, owned) && w.block.Data == nil && !owned && c.cfg.Peers != nil {
		w.fetchOnce(ctx, req)
	}
	if w.block.Data == nil {
		w.Release()
		return nil
	}
	return w
}

// fetchOnce fills w from a peer, unless this node has read the object before and should now store it.
func (w *Whole) fetchOnce(ctx context.Context, req chunk.Request) {
	reads := &w.c.wholes
	reads.mu.Lock()
	if running := reads.fetches[req.ID]; running != nil {
		running.joined++
		reads.mu.Unlock()
		w.join(ctx, running)
		return
	}
	if w.c.streamedSmall.contains(req.ID) {
		reads.mu.Unlock()
		return
	}
	own := &wholeFetch{done: make(chan struct{})}
	reads.fetches[req.ID] = own
	reads.mu.Unlock()

	w.fetch(ctx, req)

	reads.mu.Lock()
	delete(reads.fetches, req.ID)
	reads.mu.Unlock()
	if own.joined > 0 {
		own.result.block.Data = bytes.Clone(w.block.Data)
		own.result.source = w.source
	}
	close(own.done)
}

// join fills w from another reader's fetch.
func (w *Whole) join(ctx context.Context, running *wholeFetch) {
	w.Release()
	trace := activity.From(ctx)
	defer trace.Set(trace.Set(activity.Peers))
	select {
	case <-running.done:
		w.block = running.result.block
		w.source = running.result.source
	case <-ctx.Done():
	}
}

// fetch fills w from a peer if it can.
func (w *Whole) fetch(ctx context.Context, req chunk.Request) {
	c := w.c
	req.Span = chunk.Span{Count: 1}
	req.Priority = chunk.Demand
	req.ProgressTimeout = c.cfg.ProgressTimeout
	req.Level = localLevel
	req.Level = c.levelOf(req)
	if req.Level <= chunk.LevelOwner { // this node stands in for the owner, and must store the object
		return
	}
	trace := activity.From(ctx)
	defer trace.Set(trace.Set(activity.Unanswered))
	c.stats.Fetches.Add(1)
	_ = c.cfg.Peers.Fetch(ctx, req, func(b chunk.Block) error { // a File repeats the request, and handles its error
		if b.Index != 0 || int64(len(b.Data)) != req.Object.Size {
			return chunk.ErrCorrupt
		}
		w.block.Data = w.buf[:copy(w.buf, b.Data)]
		w.source = FromPeer
		if b.Route == chunk.RouteOrigin {
			w.source = throughOwner
		}
		c.stats.FetchedBytes[FromPeer].Add(req.Object.Size)
		c.stats.NotStored.Add(1)
		c.streamedSmall.add(req.ID)
		return nil
	})
}

// serveWhole is like ReadWhole for the request of a peer, but reads only the disk. It reports whether it called send.
func (c *Cache) serveWhole(ctx context.Context, req chunk.Request, send func(chunk.BlockRef) error) (bool, error) {
	w := c.newWhole(req.Object, req.ID)
	if w == nil {
		return false, nil
	}
	defer w.Release()
	if !w.readDisk(ctx, req.Object, req.ID, c.cfg.OwnsPart(req.Object, req.ID)) || w.block.Data == nil {
		return false, nil
	}
	block := chunk.BlockRef{CRC: w.block.CRC, Len: len(w.block.Data), Data: w.block.Data, Hit: true}
	if err := send(block); err != nil {
		return true, err
	}
	c.stats.ServedBytes[FromDisk].Add(req.Object.Size)
	return true, nil
}
