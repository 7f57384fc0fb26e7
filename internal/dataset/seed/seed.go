// Package seed adds newly written objects to the cluster's cache.
//
// The writing node inserts each chunk into its own cache and asks the chunk's owner to fetch it
// from there. Seeding never reads the origin, and a failure costs only a later cache miss.
package seed

import (
	"context"
	"io"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/seed/seedpb"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/chunk/chunkpb"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// parallelChunks bounds the chunks of one object that are in progress.
	parallelChunks = 16
	// ownerBackoff is how long an owner is skipped after a timeout, so that it delays few writes.
	ownerBackoff = time.Minute
	// pullTimeout bounds the delay that one chunk adds to a write.
	pullTimeout = 5 * time.Second
)

type chunkKey struct {
	object chunk.ObjectID
	index  uint32
}

// A Seeder sends and receives written chunks. It is safe for concurrent use.
type Seeder struct {
	endpoint *rpc.Endpoint
	store    *dataset.Store
	layout   dataset.Layout
	log      *slog.Logger

	sources sync.Map // node ID by chunkKey, during a pull
	slow    sync.Map // set of node IDs
}

// New returns a seeder and registers its RPC service.
func New(endpoint *rpc.Endpoint, store *dataset.Store, log *slog.Logger) *Seeder {
	s := &Seeder{endpoint: endpoint, store: store, layout: store.Policy.Layout, log: log}
	seedpb.RegisterSeedServer(endpoint, server{Seeder: s})
	return s
}

// Holders returns the nodes other than the owner that may have the requested chunk: the one that is
// offering it to this node, or else those that keep a replica.
func (s *Seeder) Holders(req chunk.Request) []string {
	index := s.layout.ChunkOf(req.Span.First)
	if source, ok := s.sources.Load(chunkKey{req.ID, index}); ok {
		return []string{source.(string)}
	}
	return s.store.Policy.ReplicaHolders(req.Object, req.ID, index)
}

type server struct {
	seedpb.UnimplementedSeedServer
	*Seeder
}

func (s server) Pull(ctx context.Context, req *seedpb.PullRequest) (*seedpb.PullResponse, error) {
	obj := chunkpb.DecodeObject(req.Object)
	if err := s.layout.CheckChunks(obj, []uint32{req.Chunk}); err != nil {
		return nil, err
	}
	key := chunkKey{obj.ID(), req.Chunk}
	s.sources.Store(key, req.Source)
	defer s.sources.Delete(key)
	return &seedpb.PullResponse{}, s.store.Fetch(ctx, obj, req.Chunk, chunk.Bulk, chunk.NoIdentity)
}

func (s *Seeder) open(obj chunk.Object) (*cache.File, error) {
	return s.store.Cache.OpenAs(obj, func() chunk.Identity { return chunk.NoIdentity })
}

// Seed caches content, which must be the bytes of obj, on this node and on the owners.
func (s *Seeder) Seed(ctx context.Context, obj chunk.Object, content io.ReaderAt) {
	s.seed(ctx, obj, content, func(chunk.Span) bool { return true })
}

// Copy seeds to with the chunks that this node holds of from, which has the same content.
func (s *Seeder) Copy(ctx context.Context, from, to chunk.Object) {
	if f, err := s.open(from); err == nil {
		defer f.Close()
		s.seed(ctx, to, cachedContent{ctx, f}, f.Holds)
	}
}

// Drop frees obj, which has been overwritten or deleted, on all members.
func (s *Seeder) Drop(obj chunk.Object) { s.store.Policy.Stale.Add([]chunk.Object{obj}) }

type cachedContent struct {
	ctx  context.Context
	file *cache.File
}

func (c cachedContent) ReadAt(p []byte, off int64) (int, error) { return c.file.ReadAt(c.ctx, p, off) }

func (s *Seeder) seed(ctx context.Context, obj chunk.Object, content io.ReaderAt, available func(chunk.Span) bool) {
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
			if err := f.Insert(index, content); err != nil {
				return err
			}
			return s.offer(ctx, obj, index)
		})
	}
	if err := group.Wait(); err != nil {
		s.log.Debug("a written object is not fully cached", "object", obj.URI(), "error", err)
	}
}

func (s *Seeder) offer(ctx context.Context, obj chunk.Object, index uint32) error {
	self := s.endpoint.Self()
	owners := dataset.Holders(s.layout.Ring.Current(), s.layout.Key(obj, obj.ID(), index), 1, dataset.Alive)
	if len(owners) == 0 || owners[0] == self {
		return nil
	}
	if _, slow := s.slow.Load(owners[0]); slow {
		return nil
	}
	start := time.Now()
	req := &seedpb.PullRequest{Object: chunkpb.EncodeObject(obj), Chunk: index, Source: self}
	_, err := seedpb.NewSeedClient(s.endpoint.Conn(owners[0])).Pull(ctx, req, rpc.Timeout(pullTimeout))
	if err != nil && time.Since(start) >= pullTimeout {
		s.slow.Store(owners[0], nil)
		time.AfterFunc(ownerBackoff, func() { s.slow.Delete(owners[0]) })
	}
	return err
}
