package pull

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset/pull/pullpb"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// evictTimeout is how long an eviction waits for readers to close their files.
	evictTimeout      = 10 * time.Second
	evictPollInterval = 20 * time.Millisecond
)

// workerServer implements the Worker service.
type workerServer struct {
	pullpb.UnimplementedWorkerServer
	*Service
}

func (s workerServer) Available(ctx context.Context, req *pullpb.AvailableRequest) (*pullpb.AvailableResponse, error) {
	datasets := protoconv.Slice(req.GetDatasets(), evictpb.DecodeDataset)
	return encodeRooms(s.cfg.Store.Available(ctx, datasets)), ctx.Err()
}

func (s workerServer) Batch(req *pullpb.BatchRequest, out pullpb.Worker_BatchServer) error {
	b := &batch{Request: decodeBatchRequest(req), Service: s.Service}
	return b.serve(out.Context(), func(p Progress) error { return out.Send(encodeBatchProgress(p)) })
}

// Reload has this member fetch at most [MaxItems] items of a pin. It shares the limits of a [Move], and asks earlier
// owners first. cause returns [evict.Reload] or [evict.PartialReload] for an object, and is called concurrently. Reload
// downloads no more once a chunk has found no space. It passes its progress to observe, and fails only for invalid
// items or if ctx is done.
func (s *Service) Reload(
	ctx context.Context, items []Item, cause func(chunk.Object) evict.Cause, observe func(Progress),
) error {
	b := &batch{Op: Move, Items: items, Service: s, reloadCause: cause}
	return b.serve(ctx, func(p Progress) error {
		observe(p)
		return nil
	})
}

// A batch is a Request that this member is executing.
type batch struct {
	Request
	*Service
	reloadCause func(chunk.Object) evict.Cause // set only by Service.Reload

	mu     sync.Mutex
	unsent Progress
}

func (b *batch) serve(ctx context.Context, send func(Progress) error) error {
	if b.Op < Check || b.Op > Populate || len(b.Items) > MaxItems ||
		b.Parallel < 0 || b.Parallel > MaxParallel || b.BytesPerSecond < 0 {
		return errors.New("malformed batch")
	}
	for _, item := range b.Items {
		if err := b.layout.CheckChunks(item.Object, item.Chunks); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	flush := func() {
		b.mu.Lock()
		progress := b.unsent
		b.unsent = Progress{}
		b.mu.Unlock()
		if ctx.Err() != nil {
			return // the results may be artifacts of the cancellation
		}
		if err := send(progress); err != nil {
			cancel(err)
		}
	}
	stop := backoff.Every(ctx, progressInterval, func(context.Context) { flush() })
	switch b.Op {
	case Check:
		for i := 0; i < len(b.Items) && ctx.Err() == nil; i++ {
			result, cached := b.check(i)
			if b.Renew && cached > 0 {
				b.cfg.Store.Keep(b.Items[i].Object, evict.Arrival{Cause: evict.WarmUp})
			}
			b.record(cached, 0, result)
		}
	case Fetch, Move, Populate:
		b.fetch(ctx)
	case Evict:
		b.evict(ctx)
	}
	stop()
	flush()
	return context.Cause(ctx)
}

// fetch loads the items with the identity that the request names.
func (b *batch) fetch(ctx context.Context) {
	identity := chunk.NodeIdentity
	if len(b.Access) > 0 {
		tenant, release, err := b.cfg.Authenticate(ctx, b.Access)
		if err != nil {
			for i := range b.Items {
				b.record(0, 0, failure(i, err))
			}
			return
		}
		defer release()
		identity = tenant
	}
	newFetcher(b, identity).run(ctx)
}

func (b *batch) record(cached, fetched int64, results ...Result) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unsent.CachedBytes += cached
	b.unsent.FetchedBytes += fetched
	b.unsent.Results = append(b.unsent.Results, results...)
}

func (b *batch) chunksOf(i int) []uint32 {
	if len(b.Items[i].Chunks) == 0 {
		return b.layout.AllChunks(b.Items[i].Object)
	}
	return b.Items[i].Chunks
}

// check returns the missing chunks of an item and the size of the others.
func (b *batch) check(i int) (result Result, cached int64) {
	obj := b.Items[i].Object
	chunks := b.chunksOf(i)
	missing, err := b.cfg.Store.Missing(obj, chunks)
	result = Result{Item: i, Missing: missing}
	if len(missing) > 0 {
		result.Reason = NotCached
		if err != nil {
			result.Reason = ReasonFor(err)
			result.Detail = DetailFor(err)
		}
	}
	return result, b.layout.SizeOf(obj, chunks...) - b.layout.SizeOf(obj, missing...)
}

// evict removes all items and waits for the open ones together.
func (b *batch) evict(ctx context.Context) {
	var pending []int
	for i, item := range b.Items {
		n, _ := b.cfg.Store.Evict(item.Object) // the loop below reports errors
		b.record(n, 0)
		pending = append(pending, i)
	}
	for start := time.Now(); len(pending) > 0 && backoff.Sleep(ctx, evictPollInterval) == nil; {
		pending = slices.DeleteFunc(pending, func(i int) bool {
			n, err := b.cfg.Store.Evict(b.Items[i].Object)
			switch {
			case err != nil:
				b.record(0, 0, failure(i, err))
			case n == 0:
				b.record(0, 0, Result{Item: i})
			case time.Since(start) > evictTimeout:
				b.record(0, 0,
					Result{Item: i, Reason: Other, Detail: "in use; it is removed when its last reader closes it"})
			default:
				return false
			}
			return true
		})
	}
}
