// Package seed adds newly written objects to the cluster's cache.
//
// The writing node inserts each chunk into its own cache and asks the chunk's holders to pull it
// from there. Seeding never reads the origin, and a failure costs only a later cache miss.
package seed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// parallelChunks bounds the insertions for one object, and the offers of the node, that are in progress.
	parallelChunks = 16
	// pullTimeout bounds the delay that one chunk adds to the offers behind it.
	pullTimeout = 5 * time.Second
	// maxQueuedChunks covers a node's part of a large checkpoint. Further chunks stay on this node only.
	maxQueuedChunks = 1 << 16
)

// A Seeder sends written chunks. It is safe for concurrent use.
type Seeder struct {
	pull   *pull.Service
	store  *dataset.Store
	layout dataset.Layout
	log    *slog.Logger
	queue  chan *queuedChunk
	send   sendFunc // offer or enqueue
}

type sendFunc func(ctx context.Context, obj chunk.Object, index uint32) error

type queuedChunk struct {
	obj   chunk.Object
	index uint32
}

// New returns a seeder for the objects that this node writes.
func New(puller *pull.Service, store *dataset.Store, log *slog.Logger) *Seeder {
	queue := make(chan *queuedChunk, maxQueuedChunks)
	s := &Seeder{pull: puller, store: store, layout: store.Policy.Layout, log: log, queue: queue}
	s.send = s.offer
	return s
}

// InBackground returns a seeder that waits for no other node. It leaves the offers to [Seeder.Run].
func (s *Seeder) InBackground() *Seeder {
	background := *s
	background.send = s.enqueue
	return &background
}

func (s *Seeder) enqueue(_ context.Context, obj chunk.Object, index uint32) error {
	select {
	case s.queue <- &queuedChunk{obj, index}:
		return nil
	default:
		return errors.New("too many chunks await their holders")
	}
}

// Run offers the queued chunks to their holders until ctx is done.
func (s *Seeder) Run(ctx context.Context) {
	var group errgroup.Group
	group.SetLimit(parallelChunks)
	for {
		select {
		case c := <-s.queue:
			group.Go(func() error {
				s.logFailure(c.obj, s.offer(ctx, c.obj, c.index))
				return nil
			})
		case <-ctx.Done():
			_ = group.Wait() // there are no errors
			return
		}
	}
}

func (s *Seeder) open(obj chunk.Object) (*cache.File, error) {
	return s.store.Cache.OpenAs(obj, func() chunk.Identity { return chunk.NoIdentity })
}

// Insert caches content, which must be the bytes of obj, on this node.
func (s *Seeder) Insert(ctx context.Context, obj chunk.Object, content io.ReaderAt) {
	s.seed(ctx, obj, content, func(chunk.Span) bool { return true }, nil)
}

// Seed is like Insert, and also offers the chunks to their holders.
func (s *Seeder) Seed(ctx context.Context, obj chunk.Object, content io.ReaderAt) {
	s.seed(ctx, obj, content, func(chunk.Span) bool { return true }, s.send)
}

// Copy seeds to with the chunks that this node holds of from, which has the same content.
func (s *Seeder) Copy(ctx context.Context, from, to chunk.Object) {
	if f, err := s.open(from); err == nil {
		defer f.Close()
		s.seed(ctx, to, cachedContent{ctx, f}, f.Holds, s.send)
	}
}

// Drop frees obj, which has been overwritten or deleted, on all members.
func (s *Seeder) Drop(obj chunk.Object) { s.store.Policy.Stale.Add([]chunk.Object{obj}) }

type cachedContent struct {
	ctx  context.Context
	file *cache.File
}

func (c cachedContent) ReadAt(p []byte, off int64) (int, error) { return c.file.ReadAt(c.ctx, p, off) }

// seed inserts the available chunks and passes them to send, which may be nil.
func (s *Seeder) seed(
	ctx context.Context, obj chunk.Object, content io.ReaderAt, available func(chunk.Span) bool, send sendFunc,
) {
	f, err := s.open(obj)
	if err != nil {
		return // the cache is closed
	}
	defer f.Close()
	var group errgroup.Group
	group.SetLimit(parallelChunks)
	for index := range s.layout.Chunks(obj.Size) {
		group.Go(func() error {
			if ctx.Err() != nil || !available(s.layout.ChunkSpan(obj.Size, index)) {
				return nil
			}
			if err := f.Insert(index, content); err != nil || send == nil {
				return err
			}
			return send(ctx, obj, index)
		})
	}
	s.logFailure(obj, group.Wait())
}

func (s *Seeder) logFailure(obj chunk.Object, err error) {
	if err != nil {
		s.log.Debug("a written object is not fully cached", "object", obj.URI(), "error", err)
	}
}

// offer has each holder of a chunk pull it. It does not retry.
func (s *Seeder) offer(ctx context.Context, obj chunk.Object, index uint32) (err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, pullTimeout, rpc.ErrNoResponse)
	defer cancel()
	policy := s.store.Policy
	req := pull.Request{Op: pull.Seed, Source: policy.Self, Items: []pull.Item{{Object: obj, Chunks: []uint32{index}}}}
	key := s.layout.Key(obj, obj.ID(), index)
	for _, holder := range dataset.LiveHolders(s.layout.Table(), key, policy.Replicas(obj)) {
		if holder == policy.Self || ctx.Err() != nil {
			continue
		}
		var refused error
		failed := s.pull.Call(ctx, holder, req, func(p pull.Progress) {
			if len(p.Results) > 0 && p.Results[0].Reason != "" {
				refused = fmt.Errorf("member %s: %s", holder, p.Results[0].Detail)
			}
		})
		err = errors.Join(err, failed, refused)
	}
	return err
}
