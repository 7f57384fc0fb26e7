package simulation

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"path"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/fuse/prefetch/nextfile"
	"github.com/shardwell/shardwell/internal/sizing"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func nodeIdentity() chunk.Identity { return chunk.NodeIdentity }

// A mount calls the metadata cache, the prefetchers and the cache as fuse.Session does for processes
// that read sequentially. The prefetchers see real sizes.
type mount struct {
	node     *node
	reads    prefetch.Group
	next     *nextfile.Prefetcher
	unshared bool // for all files

	ctx        context.Context
	cancel     func()
	background sync.WaitGroup
}

// mount mounts the bucket. The caller must close the result.
func (n *node) mount() *mount {
	n.awaitMount()
	diskBytes := int64(4096 * gib)
	if n.c.cachePolicyNone {
		diskBytes = 0 // the harder case
	}
	prefetchBytes := min(fuse.DefaultPrefetchBytes, sizing.Divide(n.c.memory).PrefetchBytes(diskBytes))
	m := &mount{node: n, reads: prefetch.Group{Bytes: prefetchBytes}}
	if n.c.cachePolicyNone {
		m.reads.Capacity = func() int64 { return 0 }
	}
	m.next = nextfile.New(nextfile.Config{
		Files: fuse.DefaultNextFiles, Bytes: prefetchBytes, Started: new(atomic.Int64),
		Resolve: func(ctx context.Context, key string, _ namespace.Effort) (chunk.Object, error) {
			return m.lookup(ctx, key)
		},
		Open: func(o chunk.Object) (nextfile.File, error) {
			f, err := m.open(o)
			if err == nil {
				m.reads.ExpectStream(o.Key, o.Size, f)
			}
			return f, err
		},
	})
	m.reads.OnWait = m.next.Waited
	m.reads.Planned = m.next.Planned
	m.reads.OnOverrun = m.next.Overrun
	m.ctx, m.cancel = context.WithCancel(n.ctx)
	m.background.Go(func() { m.next.Run(m.ctx) })
	return m
}

func (m *mount) close() {
	m.cancel()
	m.background.Wait()
	m.reads.Close()
}

// readFiles mounts the bucket and reads and verifies the objects in order.
func (n *node) readFiles(objects []chunk.Object) error {
	m := n.mount()
	defer m.close()
	for _, o := range objects {
		if err := m.readFile(o.Key, process{thread: 1, slices: 1, consume: func(int64) {}}); err != nil {
			return err
		}
	}
	return nil
}

// A process reads one of the equal slices of each file.
type process struct {
	thread        uint32
	slice, slices int64
	consume       func(bytes int64) // called before each read with its real size; it may wait
}

// lookup resolves a name from the listing of its directory.
func (m *mount) lookup(ctx context.Context, key string) (chunk.Object, error) {
	ctx, cancel := context.WithTimeout(ctx, fuse.DefaultMetadataTimeout)
	defer cancel()
	page, _, err := objstore.MetadataAs(m.node.metadata, nodeIdentity).List(ctx,
		objstore.Query{Bucket: bucket, MaxAge: time.Minute},
		objstore.ListRequest{Prefix: path.Dir(key) + "/", Delimiter: "/"})
	if err != nil {
		return chunk.Object{}, err
	}
	for _, info := range page.Objects {
		if info.Key == key {
			info.Size *= int64(m.node.c.network.scale)
			return bucket.Object(info), nil
		}
	}
	return chunk.Object{}, objstore.ErrNotExist
}

func (m *mount) open(o chunk.Object) (scaledFile, error) {
	c := m.node.c
	o.Size = c.scaled(o.Size)
	f, err := m.node.cache.OpenAs(o, nodeIdentity)
	if err == nil && m.unshared {
		f.SetUnshared()
	}
	return scaledFile{file: f, scale: int64(c.network.scale)}, err
}

func (m *mount) readFile(key string, p process) error {
	o, err := m.lookup(m.ctx, key)
	if err != nil {
		return fmt.Errorf("look up %s: %w", key, err)
	}
	f, err := m.open(o)
	if err != nil {
		return err
	}
	defer f.Close()
	reader := m.reads.Open(key, o.Size, f)
	defer reader.Close()
	if reader.LoadsModel() {
		f.Prefetch(0, o.Size) // as on a mount without passthrough
	}
	m.next.Opened(key)
	blocks := f.file.Object().Size / blockBytes
	first := blocks * p.slice / p.slices
	end := blocks * (p.slice + 1) / p.slices
	return m.node.verify(m.ctx, f.file, first, end, func(off int64) {
		p.consume(blockBytes * f.scale)
		if reader.Read(off*f.scale, blockBytes*f.scale).Consumed {
			m.next.Reading(key, p.thread)
		}
	})
}

// get reads and verifies an object of which it requests all at once.
func (n *node) get(o chunk.Object) error {
	f, err := n.cache.OpenAs(o, nodeIdentity)
	if err != nil {
		return err
	}
	defer f.Close()
	f.Prefetch(0, o.Size)
	return n.verify(n.ctx, f, 0, o.Size/blockBytes, func(int64) {})
}

// verify reads the blocks [first, end) of a file one by one, and compares them with the origin's. It calls
// before with the offset of each read.
func (n *node) verify(ctx context.Context, f *cache.File, first, end int64, before func(off int64)) error {
	o, buf := f.Object(), make([]byte, blockBytes)
	id := o.ID()
	for off := first * blockBytes; off < end*blockBytes; off += blockBytes {
		before(off)
		got, err := f.ReadAt(ctx, buf, off)
		if got < len(buf) {
			return err
		}
		if !bytes.Equal(buf, blockOf(id, uint32(off/blockBytes))) {
			return fmt.Errorf("%s: wrong data at offset %d", o.Key, off)
		}
		n.host.handle(blockBytes)
	}
	return nil
}

// A scaledFile converts the real offsets of the prefetchers to simulated ones.
type scaledFile struct {
	file  *cache.File
	scale int64
}

var _ prefetch.CapableFile = scaledFile{}

func (f scaledFile) PrefetchRelayed(off, n int64) { f.file.PrefetchRelayed(off/f.scale, n/f.scale) }
func (f scaledFile) Prefetch(off, n int64)        { f.file.Prefetch(off/f.scale, n/f.scale) }
func (f scaledFile) CancelPrefetch(off, n int64)  { f.file.CancelPrefetch(off/f.scale, n/f.scale) }
func (f scaledFile) CachedBytes() int64           { return f.file.CachedBytes() * f.scale }
func (f scaledFile) IsComplete() bool             { return f.file.IsComplete() }
func (f scaledFile) Has(off, n int64) bool        { return f.file.Has(off/f.scale, n/f.scale) }
func (f scaledFile) ReadOnce()                    { f.file.ReadOnce() }
func (f scaledFile) StoreOnSecondRead()           { f.file.StoreOnSecondRead() }
func (f scaledFile) Close()                       { f.file.Close() }

func (f scaledFile) FetchAhead(ctx context.Context, off, n int64, priority chunk.Priority) error {
	return f.file.FetchAhead(ctx, off/f.scale, n/f.scale, priority)
}

func (f scaledFile) TransientBytes() (bytes int64, full bool) {
	bytes, full = f.file.TransientBytes()
	return bytes * f.scale, full
}

func (f scaledFile) ReadExact(ctx context.Context, off, n int64, send func([][]byte)) bool {
	return f.file.ReadExact(ctx, off/f.scale, n/f.scale, send)
}

func (f scaledFile) LoadChunk(ctx context.Context, off int64) int64 {
	return f.file.LoadChunk(ctx, off/f.scale) * f.scale
}

func (f scaledFile) OnOriginWait(report func(int64, time.Time)) {
	f.file.OnOriginWait(func(off int64, since time.Time) { report(off*f.scale, since) })
}

func (f scaledFile) Conditions() chunk.Conditions {
	c := f.file.Conditions()
	c.RequestBytes *= f.scale
	c.RelayedBytes *= f.scale
	c.Bandwidth *= float64(f.scale)
	return c
}

// ReadAt would read the layout of a structured file. Simulated files have none.
func (f scaledFile) ReadAt(context.Context, []byte, int64) (int, error) {
	return 0, io.ErrUnexpectedEOF
}
