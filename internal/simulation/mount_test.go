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
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func nodeIdentity() chunk.Identity { return chunk.NodeIdentity }

// A mount calls the metadata cache, the prefetchers and the cache as fuse.Session does for a process
// that reads whole files. The prefetchers see real sizes.
type mount struct {
	node  *node
	reads prefetch.Group
	next  *nextfile.Prefetcher
}

// readFiles mounts the bucket and reads and verifies the objects in order.
func (n *node) readFiles(objects []chunk.Object) error {
	n.awaitMount()
	m := &mount{node: n, reads: prefetch.Group{Bytes: fuse.DefaultPrefetchBytes}}
	m.next = nextfile.New(nextfile.Config{
		Files: fuse.DefaultNextFiles, Bytes: fuse.DefaultPrefetchBytes, Started: new(atomic.Int64),
		Resolve: func(ctx context.Context, key string, _ namespace.Effort) (chunk.Object, error) {
			return m.lookup(ctx, key)
		},
		Open: func(o chunk.Object) (nextfile.File, error) { return m.open(o) },
	})
	m.reads.OnWait = m.next.Waited
	m.reads.OnOverrun = m.next.Overrun
	defer m.reads.Close()
	ctx, cancel := context.WithCancel(n.ctx)
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	background.Go(func() { m.next.Run(ctx) })
	for _, o := range objects {
		if err := m.readFile(ctx, o.Key); err != nil {
			return err
		}
	}
	return nil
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
	return scaledFile{file: f, scale: int64(c.network.scale)}, err
}

func (m *mount) readFile(ctx context.Context, key string) error {
	o, err := m.lookup(ctx, key)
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
	return m.node.verify(ctx, f.file, func(off int64) {
		const thread = 1
		if reader.Read(off*f.scale, blockBytes*f.scale).Consumed {
			m.next.Reading(key, thread)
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
	return n.verify(n.ctx, f, func(int64) {})
}

// verify reads a file block by block and compares it with the origin's. It calls before with the
// offset of each read.
func (n *node) verify(ctx context.Context, f *cache.File, before func(off int64)) error {
	o, buf := f.Object(), make([]byte, blockBytes)
	id := o.ID()
	for off := int64(0); off < o.Size; off += blockBytes {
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

func (f scaledFile) Prefetch(off, n int64)       { f.file.Prefetch(off/f.scale, n/f.scale) }
func (f scaledFile) CancelPrefetch(off, n int64) { f.file.CancelPrefetch(off/f.scale, n/f.scale) }
func (f scaledFile) CachedBytes() int64          { return f.file.CachedBytes() * f.scale }
func (f scaledFile) Close()                      { f.file.Close() }

func (f scaledFile) FetchAhead(ctx context.Context, off, n int64, priority chunk.Priority) error {
	return f.file.FetchAhead(ctx, off/f.scale, n/f.scale, priority)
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
