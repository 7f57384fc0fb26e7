package simulation

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache"
	cachedisk "github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

var bucket = objstore.Bucket{Origin: "https://s3.example.com", Name: "b"}

// secondBucketDir is the only directory that is not in bucket.
const secondBucketDir = "second"

func bucketOf(key string) objstore.Bucket {
	if strings.HasPrefix(key, secondBucketDir) {
		return objstore.Bucket{Origin: bucket.Origin, Name: "second"}
	}
	return bucket
}

// pattern supplies the contents of all objects, which therefore take no memory.
var pattern = objstoretest.Bytes(1, 1<<20+blockBytes)

// blockOf returns the contents of a block.
func blockOf(id chunk.ObjectID, index uint32) []byte {
	const stride = 7919 // odd, so that a million consecutive blocks differ
	start := (int(id[0])<<12 + int(id[1])<<4 + int(index)*stride) % (1 << 20)
	return pattern[start : start+blockBytes]
}

type blockID struct {
	object chunk.ObjectID
	index  uint32
}

// An origin holds the objects and counts what it sends.
type origin struct {
	uplink resource
	// sent counts blocks. redundant counts those among them that a live node already held.
	sent, redundant atomic.Int64
	blocks          sync.Map // set of the blockIDs sent

	mu      sync.Mutex
	objects map[string]objstore.Info
}

// A store is one node's connection to the origin. It implements [objstore.Store].
type store struct{ node *node }

// respond waits for the first byte of a response.
func (s store) respond(ctx context.Context) error {
	h, latency := s.node.host, s.node.c.originLatency
	wasPaused := h.is(paused)
	h.awaitResume(ctx)
	if wasPaused || h.is(crashed) { // a stopped process would not have decided to send the request
		return objstore.ErrUnavailable
	}
	h.compute(h.network.costs.message)
	if !s.node.c.steadyOrigin {
		latency = latency*3/10 + rand.N(latency*7/10+1)
	}
	return backoff.Sleep(ctx, latency+time.Duration(h.originDelay.Load()))
}

func (s store) Head(ctx context.Context, key string) (objstore.Info, error) {
	if err := s.respond(ctx); err != nil {
		return objstore.Info{}, err
	}
	o := &s.node.c.origin
	o.mu.Lock()
	defer o.mu.Unlock()
	info, ok := o.objects[key]
	if !ok {
		return info, fmt.Errorf("head %s: %w", key, objstore.ErrNotExist)
	}
	return info, nil
}

// List returns all keys under the prefix in one page.
func (s store) List(ctx context.Context, req objstore.ListRequest) (page objstore.Page, err error) {
	if err := s.respond(ctx); err != nil {
		return page, err
	}
	o := &s.node.c.origin
	o.mu.Lock()
	defer o.mu.Unlock()
	for key, info := range o.objects {
		if strings.HasPrefix(key, req.Prefix) {
			page.Objects = append(page.Objects, info)
		}
	}
	slices.SortFunc(page.Objects, func(a, b objstore.Info) int { return strings.Compare(a.Key, b.Key) })
	return page, nil
}

func (s store) Get(ctx context.Context, key, _ string, off, n int64) (io.ReadCloser, error) {
	info, err := s.Head(ctx, key)
	if err != nil {
		return nil, err
	}
	span := s.node.c.geometry.SpanOf(info.Size, off, n)
	b := &body{ctx: ctx, node: s.node, object: bucketOf(key).Object(info), span: span, rate: s.node.c.streamRate}
	if rand.Float64() < s.node.c.slowResponseShare {
		b.rate /= 40
	}
	return io.NopCloser(b), nil
}

// A body is a response of whole blocks.
type body struct {
	ctx    context.Context
	node   *node
	object chunk.Object
	span   chunk.Span // not yet sent
	rate   float64    // bytes per second
	rest   []byte     // of the current block
}

func (b *body) Read(p []byte) (int, error) {
	if len(b.rest) == 0 {
		if b.span.Count == 0 {
			return 0, io.EOF
		}
		if err := b.awaitBlock(); err != nil {
			return 0, err
		}
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}

// awaitBlock ends at the request's deadline, as a real connection would, although the block still uses the links.
func (b *body) awaitBlock() error {
	if _, ok := b.ctx.Deadline(); !ok {
		return b.receiveBlock()
	}
	result := make(chan error, 1)
	go func() { result <- b.receiveBlock() }()
	select {
	case err := <-result:
		return err
	case <-b.ctx.Done():
		return b.ctx.Err()
	}
}

func (b *body) receiveBlock() error {
	c, h, id := b.node.c, b.node.host, b.object.ID()
	size, start := blockBytes*c.network.scale, time.Now()
	if err := backoff.Sleep(b.ctx, time.Duration(size/b.rate*float64(time.Second))); err != nil {
		return err
	}
	c.origin.uplink.use(size, start)
	h.path.use(size, start)
	h.down.use(size, start)
	if h.is(crashed) {
		return io.ErrUnexpectedEOF
	}
	c.origin.sent.Add(1)
	_, repeated := c.origin.blocks.LoadOrStore(blockID{id, b.span.First}, nil)
	if repeated && c.isHeld(b.node, id, b.span.First) {
		c.origin.redundant.Add(1)
	}
	b.node.disk.file(b.object, id).received[b.span.First].Store(true)
	h.handle(blockBytes)
	b.rest = blockOf(id, b.span.First)
	b.span.First++
	b.span.Count--
	return nil
}

// isHeld reports whether a running node that reader can reach has received a block.
func (c *cluster) isHeld(reader *node, id chunk.ObjectID, block uint32) bool {
	return slices.ContainsFunc(c.live(), func(n *node) bool {
		f, ok := n.disk.files.Load(id)
		return ok && f.(*diskFile).received[block].Load() && n.host.is(running) && reader.host.reaches(n.host)
	})
}

// A disk is a [cache.Tier] of unlimited size. As in the daemon, each file is on one of the host's drives.
type disk struct {
	node     *node
	files    sync.Map     // chunk.ObjectID to *diskFile
	openTime atomic.Int64 // nanoseconds; only for files that one goroutine opens at a time
}

type diskFile struct {
	node     *node
	object   chunk.Object
	drive    *drive
	id       chunk.ObjectID
	present  []atomic.Bool
	received []atomic.Bool // present, or on its way from the origin to the disk
	cached   atomic.Int64
}

func (d *disk) file(o chunk.Object, id chunk.ObjectID) *diskFile {
	f, ok := d.files.Load(id)
	if !ok {
		blocks := o.Size / blockBytes
		f, _ = d.files.LoadOrStore(id, &diskFile{
			node: d.node, object: o, id: id, drive: d.driveFor(id),
			present: make([]atomic.Bool, blocks), received: make([]atomic.Bool, blocks),
		})
	}
	return f.(*diskFile)
}

func (d *disk) driveFor(id chunk.ObjectID) *drive {
	drives := d.node.host.drives
	seeds := make([]uint64, len(drives))
	for i := range seeds {
		seeds[i] = uint64(i)
	}
	return &drives[cachedisk.Pick(seeds, id)]
}

func (d *disk) Acquire(o chunk.Object, id chunk.ObjectID, _ bool) (cache.TierFile, error) {
	time.Sleep(time.Duration(d.openTime.Load()))
	return d.file(o, id), nil
}

func (d *disk) Find(id chunk.ObjectID) (cache.TierFile, error) {
	f, ok := d.files.Load(id)
	if !ok {
		return nil, os.ErrNotExist
	}
	return f.(*diskFile), nil
}

func (f *diskFile) PutRun(run []chunk.Block) error {
	if f.node.c.cachePolicyNone {
		return cache.ErrNoSpace
	}
	h := f.node.host
	h.handle(len(run) * blockBytes)
	f.drive.writes.use(float64(len(run))*blockBytes*h.network.scale, time.Now())
	for _, b := range run {
		if !bytes.Equal(b.Data, blockOf(f.id, b.Index)) {
			f.node.c.t.Errorf("%s stores wrong data in block %d", f.node.id, b.Index)
		}
		f.received[b.Index].Store(true)
		if !f.present[b.Index].Swap(true) {
			f.cached.Add(blockBytes)
		}
	}
	return nil
}

func (f *diskFile) MarkRead(bool)                                          {}
func (f *diskFile) Store(run []chunk.Block, _ evict.Arrival, _ bool) error { return f.PutRun(run) }

// awaitRead waits until the drive has read n simulated bytes.
func (f *diskFile) awaitRead(n int) { f.drive.reads.use(float64(n)*f.node.c.network.scale, time.Now()) }

func (f *diskFile) ReadRun(run []chunk.Block) error {
	f.awaitRead(len(run) * blockBytes)
	for i, b := range run {
		copy(b.Data, blockOf(f.id, b.Index))
		run[i].CRC = chunk.Checksum(b.Data)
	}
	return nil
}

func (f *diskFile) Ref(b uint32) (chunk.BlockRef, bool) {
	f.node.host.reads.use(blockBytes*f.node.c.network.scale, time.Now())
	if f.Has(b) {
		f.awaitRead(blockBytes)
	}
	data := blockOf(f.id, b)
	return chunk.BlockRef{Index: b, CRC: chunk.Checksum(data), Len: len(data), Data: data}, f.Has(b)
}

func (f *diskFile) ReadAt(p []byte, off int64) (n int, err error) {
	f.awaitRead(len(p))
	for n < len(p) {
		at := off + int64(n)
		n += copy(p[n:], blockOf(f.id, uint32(at/blockBytes))[at%blockBytes:])
	}
	return n, nil
}

func (f *diskFile) Has(b uint32) bool         { return f.present[b].Load() }
func (f *diskFile) Hold(b uint32) bool        { return f.Has(b) }
func (f *diskFile) CachedBytes() int64        { return f.cached.Load() }
func (f *diskFile) Window() int64             { return chunk.MaxObjectBytes }
func (f *diskFile) Backing() (*os.File, bool) { return nil, false }
func (f *diskFile) Unref(uint32)              {}
func (f *diskFile) Suspect(uint32)            {}
func (f *diskFile) Release()                  {}
func (f *diskFile) ReleaseConsumed()          {}
