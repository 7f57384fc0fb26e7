// Package populate adds newly written objects to the cluster's cache.
//
// The writing node inserts each chunk into its own cache. It then offers the chunk to its holders, which are the
// members that should store it, and they pull it from the writing node. The origin is never read, and a failure costs
// only a later cache miss.
package populate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// parallelChunks bounds the insertions for one object that are in progress.
	parallelChunks = 16
	// pullTimeout bounds a caller's wait for one chunk. Queued offers have no timeout, because
	// holders serve reads first.
	pullTimeout = 5 * time.Second
	// maxQueuedChunks covers a node's part of a large checkpoint. Further chunks stay on this node only.
	maxQueuedChunks = 1 << 16
	// maxRecentSaves covers the files that a node saves before a program renames their directory.
	maxRecentSaves = 4096
)

// A Populator caches newly written objects and offers their chunks to the holders. It is safe for concurrent use.
type Populator struct {
	pull   *pull.Service
	store  *dataset.Store
	layout dataset.Layout
	log    *slog.Logger
	offers int
	queue  chan *queuedChunk
	held   *heldFiles
	send   sendFunc                                     // offerNow or enqueue
	saved  simplelru.LRUCache[chunk.ObjectID, struct{}] // recently populated objects; safe for concurrent use
}

type sendFunc func(ctx context.Context, obj chunk.Object, index uint32) error

type queuedChunk struct {
	obj   chunk.Object
	index uint32
}

// New returns a populator for the objects that this node writes. [Populator.Run] will have at most the given number of
// offers in flight. An offer is a request that asks a chunk's holders to pull the chunk from this node.
func New(puller *pull.Service, store *dataset.Store, offers int, log *slog.Logger) *Populator {
	queue := make(chan *queuedChunk, maxQueuedChunks)
	p := &Populator{pull: puller, store: store, layout: store.Policy.Layout, log: log, offers: offers, queue: queue}
	p.held = new(heldFiles)
	p.send = p.offerNow
	p.saved, _ = lru.New[chunk.ObjectID, struct{}](maxRecentSaves) // fails only for an invalid size
	return p
}

// InBackground returns a populator that never waits for other nodes. It queues its offers for [Populator.Run] to send.
func (p *Populator) InBackground() *Populator {
	background := *p
	background.send = p.enqueue
	return &background
}

func (p *Populator) enqueue(_ context.Context, obj chunk.Object, index uint32) error {
	p.held.addUsers(obj, 1)
	select {
	case p.queue <- &queuedChunk{obj, index}:
		return nil
	default:
		p.held.addUsers(obj, -1)
		return errors.New("too many chunks await their holders")
	}
}

// Run offers the queued chunks to their holders until ctx is done.
func (p *Populator) Run(ctx context.Context) {
	var group errgroup.Group
	group.SetLimit(p.offers)
	defer p.held.stop()
	for {
		select {
		case c := <-p.queue:
			group.Go(func() error {
				p.logFailure(c.obj, p.offer(ctx, c.obj, c.index, false))
				p.held.addUsers(c.obj, -1)
				return nil
			})
		case <-ctx.Done():
			_ = group.Wait() // there are no errors
			return
		}
	}
}

func (p *Populator) open(obj chunk.Object) (*cache.File, error) {
	return p.store.Cache.OpenAs(obj, func() chunk.Identity { return chunk.NoIdentity })
}

// Insert caches content, which must be the bytes of obj, on this node.
func (p *Populator) Insert(ctx context.Context, obj chunk.Object, content io.ReaderAt) {
	p.populate(ctx, obj, content, func(chunk.Span) bool { return true }, nil)
}

// Populate caches content, which must be the bytes of obj, on this node, and offers each chunk to its holders.
func (p *Populator) Populate(ctx context.Context, obj chunk.Object, content io.ReaderAt) {
	p.saved.Add(obj.ID(), struct{}{})
	p.populate(ctx, obj, content, func(chunk.Span) bool { return true }, p.send)
}

// Copy caches the destination object after a copy or rename at the origin. It takes the data from this node's cached
// chunks of the source object. A full cache soon evicts its copy of a file that it has saved, so for such a file, Copy
// also asks the holders. It skips all other chunks.
func (p *Populator) Copy(ctx context.Context, from, to chunk.Object) {
	f, err := p.open(from)
	if err != nil {
		return // the cache is closed
	}
	defer f.Close()
	savedHere := p.saved.Contains(from.ID())
	if savedHere {
		p.saved.Add(to.ID(), struct{}{})
	}
	content := &cachedContent{ctx: ctx, file: f}
	available := func(span chunk.Span) bool { return f.Holds(span) || (savedHere && !content.failed.Load()) }
	p.populate(ctx, to, content, available, p.send)
}

// Drop tells all members that obj has been overwritten or deleted, so that they remove it from their caches.
func (p *Populator) Drop(obj chunk.Object) { p.store.Policy.Stale.Add([]chunk.Object{obj}) }

type cachedContent struct {
	ctx    context.Context
	file   *cache.File
	failed atomic.Bool // a rename waits for a sick holder only once
}

func (c *cachedContent) ReadAt(p []byte, off int64) (int, error) {
	ctx, cancel := context.WithTimeout(c.ctx, pullTimeout)
	defer cancel()
	n, err := c.file.ReadAt(ctx, p, off)
	if n < len(p) {
		c.failed.Store(true)
	}
	return n, err
}

// populate inserts the available chunks and passes them to send, which may be nil.
func (p *Populator) populate(
	ctx context.Context, obj chunk.Object, content io.ReaderAt, available func(chunk.Span) bool, send sendFunc,
) {
	f, err := p.open(obj)
	if err != nil {
		return // the cache is closed
	}
	defer f.Close()
	f.Expect(evict.Arrival{Cause: evict.Save})
	if held, err := p.open(obj); err == nil {
		p.held.hold(obj, held.Close)
		defer p.held.addUsers(obj, -1)
	}
	var group errgroup.Group
	group.SetLimit(parallelChunks)
	for index := range p.layout.Chunks(obj.Size) {
		group.Go(func() error {
			if ctx.Err() != nil || !available(p.layout.ChunkSpan(obj.Size, index)) {
				return nil
			}
			if err := f.Insert(index, content); err != nil || send == nil {
				return err
			}
			return send(ctx, obj, index)
		})
	}
	p.logFailure(obj, group.Wait())
}

func (p *Populator) logFailure(obj chunk.Object, err error) {
	if err != nil {
		p.log.Debug("a written object is not fully cached", "object", obj.URI(), "error", err)
	}
}

// offerNow waits until the holders have pulled a chunk. If a holder is busy, offerNow queues the chunk instead.
func (p *Populator) offerNow(ctx context.Context, obj chunk.Object, index uint32) error {
	ctx, cancel := context.WithTimeoutCause(ctx, pullTimeout, rpc.ErrNoResponse)
	defer cancel()
	if p.offer(ctx, obj, index, true) == nil {
		return nil
	}
	return p.enqueue(ctx, obj, index)
}

// offer has each holder of a chunk pull it. A holder's refusal is final, and only logged.
func (p *Populator) offer(ctx context.Context, obj chunk.Object, index uint32, urgent bool) (err error) {
	policy := p.store.Policy
	items := []pull.Item{{Object: obj, Chunks: []uint32{index}}}
	req := pull.Request{Op: pull.Populate, Source: policy.Self, Items: items, Urgent: urgent}
	key := p.layout.Key(obj, obj.ID(), index)
	for _, holder := range dataset.LiveHolders(p.layout.Table(), key, policy.Replicas(obj)) {
		if holder == policy.Self || ctx.Err() != nil {
			continue
		}
		failed := p.pull.Call(ctx, holder, req, func(progress pull.Progress) {
			if len(progress.Results) > 0 && progress.Results[0].Reason != "" {
				p.logFailure(obj, fmt.Errorf("member %s: %s", holder, progress.Results[0].Detail))
			}
		})
		err = errors.Join(err, failed)
	}
	return err
}
