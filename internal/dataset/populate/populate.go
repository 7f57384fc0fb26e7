// Package populate adds newly written objects to the cluster's cache.
//
// The writing node inserts each chunk into its own cache. It then offers the chunk to its holders, which are the
// members that should store it, and they pull it from the writing node. The origin is never read, and a failure costs
// only a later cache miss.
//
// Members learn of a new ring at different times. A writer may therefore offer a chunk to a node that has begun to
// drain, or to a new holder that does not know its role yet. The receiver reports that, and the writer repeats the
// offer a little later, to the holders in its ring at that time.
package populate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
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
	// An offer is repeated up to maxRepeats times while the members disagree about the holders. The delays double from
	// firstRepeatDelay, and add up to 8 s. Each is below maxHoldTime, so the file stays held.
	maxRepeats       = 5
	firstRepeatDelay = 250 * time.Millisecond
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

	repeats int // earlier offers that ended with errRingChanged
}

// errRingChanged reports that a chunk's holders may differ from the members that it was offered to.
var errRingChanged = errors.New("the ring is changing")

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
	return p.push(&queuedChunk{obj: obj, index: index})
}

// push queues a chunk that counts as a user of its held file.
func (p *Populator) push(c *queuedChunk) error {
	select {
	case p.queue <- c:
		return nil
	default:
		p.held.addUsers(c.obj, -1)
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
				p.offerQueued(ctx, c)
				return nil
			})
		case <-ctx.Done():
			_ = group.Wait() // there are no errors
			return
		}
	}
}

// offerQueued offers a chunk from the queue, and repeats that later if the ring is changing.
func (p *Populator) offerQueued(ctx context.Context, c *queuedChunk) {
	if c.repeats > 0 && slices.Contains(p.holders(c.obj, c.index), p.store.Policy.Self) {
		p.store.Keep(c.obj, evict.Arrival{Cause: evict.Move}) // it may have been inserted as a copy
	}
	err := p.offer(ctx, c.obj, c.index, false)
	if errors.Is(err, errRingChanged) && c.repeats < maxRepeats {
		p.repeatLater(c)
		return
	}
	p.logFailure(c.obj, err)
	p.held.addUsers(c.obj, -1)
}

// repeatLater calls push after a delay, during which other offers proceed.
func (p *Populator) repeatLater(c *queuedChunk) {
	delay := firstRepeatDelay << c.repeats
	c.repeats++
	p.held.addUsers(c.obj, 0) // renews the hold
	time.AfterFunc(delay, func() { p.logFailure(c.obj, p.push(c)) })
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

// offerNow waits until the holders have pulled a chunk. If a holder is busy or the ring is changing, offerNow queues
// the chunk instead.
func (p *Populator) offerNow(ctx context.Context, obj chunk.Object, index uint32) error {
	ctx, cancel := context.WithTimeoutCause(ctx, pullTimeout, rpc.ErrNoResponse)
	defer cancel()
	err := p.offer(ctx, obj, index, true)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errRingChanged):
		p.held.addUsers(obj, 1)
		p.repeatLater(&queuedChunk{obj: obj, index: index})
		return nil
	}
	return p.enqueue(ctx, obj, index)
}

// holders returns the members that should store a chunk, according to this node's ring.
func (p *Populator) holders(obj chunk.Object, index uint32) []string {
	key := p.layout.Key(obj, obj.ID(), index)
	return dataset.LiveHolders(p.layout.Table(), key, p.store.Policy.Replicas(obj))
}

// offer has each holder of a chunk pull it. The error matches errRingChanged if a member denies being a holder, or the
// holders change meanwhile. Any other refusal is final, and only logged.
func (p *Populator) offer(ctx context.Context, obj chunk.Object, index uint32, urgent bool) (err error) {
	self := p.store.Policy.Self
	items := []pull.Item{{Object: obj, Chunks: []uint32{index}}}
	req := pull.Request{Op: pull.Populate, Source: self, Items: items, Urgent: urgent}
	holders := p.holders(obj, index)
	isDenied := false
	for _, holder := range holders {
		if holder == self || ctx.Err() != nil {
			continue
		}
		failed := p.pull.Call(ctx, holder, req, func(progress pull.Progress) {
			for _, result := range progress.Results {
				if result.Reason == pull.NotCached {
					isDenied = true
				} else if result.Reason != "" {
					p.logFailure(obj, fmt.Errorf("member %s: %s", holder, result.Detail))
				}
			}
		})
		err = errors.Join(err, failed)
	}
	if isDenied || !slices.Equal(holders, p.holders(obj, index)) {
		return errors.Join(err, errRingChanged)
	}
	return err
}
