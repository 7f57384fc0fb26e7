package cache

import (
	"context"
	"errors"
	"io"
	"runtime"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// An exact read gets 1/exactTimeoutShare of the progress timeout, by default 2 s. That leaves time for a hedge,
	// and adds little to the timeout of the normal read that follows a failure.
	exactTimeoutShare = 30
	// exactPause is how long an identity makes no exact reads in a bucket after one has failed.
	exactPause = 10 * time.Second
	// After probeInterval consecutive misses at an object's owners, only one exact read in probeInterval asks
	// them first. A request to a peer takes almost as much CPU time as one to the origin.
	probeInterval = 16
	// maxExactBlocks is the largest exact read. It allows for kernel readahead, which triples the read of a record if
	// the preceding record is in the page cache.
	maxExactBlocks = 2
)

// ReadExact serves a small random read directly from the origin, without caching it. It downloads exactly the bytes
// [off, off+n) in one request, and passes them to send. The range must lie within the object. send must not retain its
// argument.
//
// ReadExact returns false without calling send in the following cases. The caller should then use ReadAt, which reports
// any error.
//   - n exceeds two blocks.
//   - The data is cached or is being fetched.
//   - [Config.MayBypass] returns false.
//   - The origin request fails, or a recent one has failed.
//   - The link is saturated, and the cache has room for the data.
func (f *File) ReadExact(ctx context.Context, off, n int64, send func(parts [][]byte)) bool {
	o, c := f.obj, f.obj.c
	span, _ := splitChunk(c.cfg.Geometry, c.cfg.Geometry.SpanOf(o.Size, off, n))
	origin, ok := c.cfg.Origin.(*OriginFetcher)
	if !ok || n > maxExactBlocks*c.cfg.Geometry.BlockBytes || o.unrequestedBytes(span) == 0 {
		return false
	}
	paused, linkFull := c.sched.exactState(f.lane)
	if paused || !c.cfg.MayBypass(f.version, o.id) || (linkFull && o.canRetain(n)) {
		return false
	}
	growStack()
	req := f.request(chunk.Demand)
	req.ID = o.id
	req.Span = span
	req.ProgressTimeout /= exactTimeoutShare
	if o.fetchCached(ctx, req) {
		return false
	}
	start := time.Now()
	parts, err := origin.readExact(ctx, req, off, n)
	defer func() {
		for _, part := range parts {
			origin.Arena.Put(part)
		}
	}()
	if err != nil {
		if ctx.Err() == nil {
			c.sched.pauseExact(f.lane)
		}
		return false
	}
	req.Charge(n)
	o.traffic.addReceived(n, FromOrigin)
	c.stats.FetchedBytes[FromOrigin].Add(n)
	c.stats.ReadBytes[FromOrigin].Add(n)
	c.stats.ReadOps[FromOrigin].Add(1)
	activity.From(ctx).AddBytes(activity.FromOrigin, n)
	if f.onWait != nil {
		f.onWait(off, start)
	}
	send(parts)
	return true
}

// growStack makes room for an origin request while the goroutine has few frames to move. Growing the stack step by
// step inside the HTTP client takes about 5% more of the daemon's time for exact reads.
//
//go:noinline
func growStack() {
	var frame [16 << 10]byte
	runtime.KeepAlive(&frame)
}

// fetchCached brings the blocks of req into memory if a peer has them cached, and reports whether it did. A
// finished warm-up leaves no record, so only the owners know of its data.
func (o *object) fetchCached(ctx context.Context, req chunk.Request) bool {
	c := o.c
	misses := o.peerMisses.Load()
	if c.cfg.Peers == nil || (misses >= probeInterval && o.peerMisses.Add(1)%probeInterval != 0) {
		return false
	}
	trace := activity.From(ctx)
	defer trace.Set(trace.Set(activity.Peers))
	req.OnlyIfCached = true
	err := c.cfg.Peers.Fetch(ctx, req, func(b chunk.Block) error {
		o.countFetched(b, FromPeer)
		c.pages.addSpare(o, b)
		return nil
	})
	if err == nil {
		o.peerMisses.Store(0)
	} else if misses < probeInterval {
		o.peerMisses.Add(1)
	}
	return err == nil
}

// readExact returns the n bytes at off in arena buffers. The caller must release them, also after an error.
func (f *OriginFetcher) readExact(ctx context.Context, req chunk.Request, off, n int64) (parts [][]byte, _ error) {
	trace := activity.From(ctx)
	defer trace.Set(trace.Set(activity.Origin))
	ctx, cancel := context.WithTimeout(ctx, req.ProgressTimeout)
	defer cancel()
	req.CountRequests(1)
	body, err := f.get(ctx, req, off, n)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	buf, err := f.Arena.Get(ctx)
	if err != nil {
		return nil, err
	}
	for buf != nil {
		part := buf[:min(n, int64(len(buf)))]
		parts = append(parts, part)
		n -= int64(len(part))
		if _, err := io.ReadFull(body, part); err != nil || n == 0 {
			return parts, err
		}
		buf = f.Arena.TryGet() // reads that hold a buffer must not wait for each other
	}
	return parts, errors.New("no free buffer")
}

func (s *scheduler) exactState(l *lane) (paused, linkFull bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(l.exactFailed) < exactPause, l.window.Full(time.Now())
}

func (s *scheduler) pauseExact(l *lane) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l.exactFailed = time.Now()
}

// Has reports whether the bytes [off, off+n) are cached on this node or are being fetched.
func (f *File) Has(off, n int64) bool {
	o, g := f.obj, f.obj.c.cfg.Geometry
	for part, rest := splitChunk(g, g.SpanOf(o.Size, off, n)); part.Count > 0; part, rest = splitChunk(g, rest) {
		if o.unrequestedBytes(part) > 0 {
			return false
		}
	}
	return true
}

// canRetain reports whether n more bytes of the object would stay cached, in free space or in that of unused data.
func (o *object) canRetain(n int64) bool {
	cfg := &o.c.cfg
	return cfg.HasRoom(o.Object, o.id, n) || (cfg.MayMakeRoom != nil && cfg.MayMakeRoom(o.Object, o.id))
}

// TransientBytes estimates how much new data a full cache can hold temporarily before it evicts that data again. The
// estimate is the larger of two amounts: three quarters of the memory for copies, and half of the disk space for
// copies. If the cache still has room to retain more of the object, full is false and bytes is 0.
func (f *File) TransientBytes() (bytes int64, full bool) {
	o, c := f.obj, f.obj.c
	blockBytes := c.cfg.Geometry.BlockBytes
	if o.canRetain(blockBytes) {
		return 0, false
	}
	blocks := int64(c.pages.fixed-c.pages.maxOwned) * 3 / 4
	if o.disk.admits() {
		blocks = max(blocks, o.disk.capacity.Load()/2)
	}
	return blocks * blockBytes, true
}

// LoadChunk fetches the whole chunk that contains offset off, and waits for it. It does nothing if the block at off is
// cached or is being fetched. It returns how many bytes were missing. It ignores errors, because the next read reports
// them.
//
// A full disk evicts new blocks quickly. In that case, the loaded blocks also stay in memory until the memory is
// needed.
func (f *File) LoadChunk(ctx context.Context, off int64) (missing int64) {
	o, g := f.obj, f.obj.c.cfg.Geometry
	if o.unrequestedBytes(g.SpanOf(o.Size, off, 1)) == 0 {
		return 0
	}
	const marginChunks = 8 // for the chunks that other readers are fetching
	needed := marginChunks*g.ChunkBytes + o.c.dirty.Load()*g.BlockBytes
	o.keepsPages.Store(!o.canRetain(needed))
	off -= off % g.ChunkBytes
	missing = o.unrequestedBytes(g.SpanOf(o.Size, off, g.ChunkBytes))
	_ = f.Load(ctx, off, g.ChunkBytes)
	return missing
}
