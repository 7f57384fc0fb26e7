package warm

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	maxBatchObjects = 1024
	maxDetailBytes  = 300

	// evictTimeout is how long an eviction waits for readers to close their files.
	evictTimeout      = 10 * time.Second
	evictPollInterval = 20 * time.Millisecond

	// batchTimeout bounds the wait for each response of a batch, which is due every progressInterval.
	batchTimeout = 15 * time.Second
	// availableTimeout bounds a call of Store.Available.
	availableTimeout = 20 * time.Second
)

const (
	opCheck = warmpb.Operation_OPERATION_CHECK
	opFetch = warmpb.Operation_OPERATION_FETCH
	opFill  = warmpb.Operation_OPERATION_FILL
	opEvict = warmpb.Operation_OPERATION_EVICT
)

type batchRequest struct {
	Op             warmpb.Operation
	Items          []batchItem
	Parallel       int    // concurrent chunks; zero means the default
	BytesPerSecond int64  // zero means no limit
	Access         []byte // see Target; empty for the node's identity
}

type batchItem struct {
	Object chunk.Object
	Chunks []uint32 // empty means all
}

// batchProgress covers the time since the previous response.
type batchProgress struct {
	Results      []itemResult
	CachedBytes  int64 // found, fetched or evicted
	FetchedBytes int64
}

type itemResult struct {
	Item    int    // index in batchRequest.Items
	Reason  Reason // empty on success
	Detail  string
	Missing []uint32 // chunks; empty means that Reason applies to all
}

// workerServer implements the Worker service.
type workerServer struct {
	warmpb.UnimplementedWorkerServer
	cfg   *Config
	stats *Stats
}

func (s workerServer) Available(ctx context.Context, req *warmpb.AvailableRequest) (*warmpb.AvailableResponse, error) {
	datasets := protoconv.Slice(req.GetDatasets(), evictpb.DecodeDataset)
	return encodeRooms(s.cfg.Store.Available(ctx, datasets)), ctx.Err()
}

func (s workerServer) Batch(req *warmpb.BatchRequest, out warmpb.Worker_BatchServer) error {
	b := &batch{batchRequest: decodeBatchRequest(req), cfg: s.cfg, layout: s.cfg.Policy.Layout, stats: s.stats}
	return b.serve(out.Context(), func(p batchProgress) error { return out.Send(encodeBatchProgress(p)) })
}

// callBatch has a member execute req, and passes its responses to receive.
func callBatch(
	ctx context.Context, conn grpc.ClientConnInterface, req batchRequest, receive func(batchProgress) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := warmpb.NewWorkerClient(conn).Batch(ctx, encodeBatchRequest(req), rpc.Timeout(batchTimeout))
	if err != nil {
		return err
	}
	return rpc.ForEach(stream, func(p *warmpb.BatchProgress) error { return receive(decodeBatchProgress(p)) })
}

// A batch is a batchRequest that this member is executing.
type batch struct {
	batchRequest
	cfg    *Config
	layout dataset.Layout
	stats  *Stats

	mu     sync.Mutex
	unsent batchProgress
}

func (b *batch) serve(ctx context.Context, send func(batchProgress) error) error {
	if b.Op < opCheck || b.Op > opEvict || len(b.Items) > maxBatchObjects ||
		b.Parallel < 0 || b.Parallel > maxParallel || b.BytesPerSecond < 0 {
		return errors.New("malformed batch")
	}
	for _, item := range b.Items {
		if err := b.layout.CheckChunks(item.Object, item.Chunks); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	flush := func(context.Context) {
		b.mu.Lock()
		progress := b.unsent
		b.unsent = batchProgress{}
		b.mu.Unlock()
		if ctx.Err() != nil {
			return // the results may be artifacts of the cancellation
		}
		if err := send(progress); err != nil {
			cancel(err)
		}
	}
	stop := every(ctx, progressInterval, flush)
	switch b.Op {
	case opCheck:
		for i := 0; i < len(b.Items) && ctx.Err() == nil; i++ {
			result, cached := b.check(i)
			b.record(cached, 0, result)
		}
	case opFetch, opFill:
		b.fetch(ctx)
	case opEvict:
		b.evict(ctx)
	}
	stop()
	flush(ctx)
	return context.Cause(ctx)
}

// fetch loads the items with the identity that the request names.
func (b *batch) fetch(ctx context.Context) {
	identity := chunk.NodeIdentity
	if len(b.Access) > 0 {
		src, err := b.cfg.OpenSource(ctx, b.Access)
		if err != nil {
			for i := range b.Items {
				b.record(0, 0, itemResult{Item: i, Reason: reasonFor(err), Detail: detailFor(err)})
			}
			return
		}
		defer src.Close()
		identity = src.Identity
	}
	newFetcher(b, identity).run(ctx)
}

func (b *batch) record(cached, fetched int64, results ...itemResult) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unsent.CachedBytes += cached
	b.unsent.FetchedBytes += fetched
	b.unsent.Results = append(b.unsent.Results, results...)
}

// check returns the missing chunks of an item and the size of the others.
func (b *batch) check(i int) (result itemResult, cached int64) {
	obj, chunks := b.Items[i].Object, b.Items[i].Chunks
	if len(chunks) == 0 {
		chunks = b.layout.AllChunks(obj)
	}
	missing, err := b.cfg.Store.Missing(obj, chunks)
	result = (itemResult{Item: i, Missing: missing})
	if len(missing) > 0 {
		result.Reason = NotCached
		if err != nil {
			result.Reason, result.Detail = reasonFor(err), detailFor(err)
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
			switch n, err := b.cfg.Store.Evict(b.Items[i].Object); {
			case err != nil:
				b.record(0, 0, itemResult{Item: i, Reason: reasonFor(err), Detail: detailFor(err)})
			case n == 0:
				b.record(0, 0, itemResult{Item: i})
			case time.Since(start) > evictTimeout:
				b.record(0, 0,
					itemResult{Item: i, Reason: Other, Detail: "in use; it is removed when its last reader closes it"})
			default:
				return false
			}
			return true
		})
	}
}

func reasonFor(err error) Reason {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, objstore.ErrPermission), errors.Is(err, objstore.ErrCredentials):
		return Forbidden
	case errors.Is(err, objstore.ErrNotExist), errors.Is(err, objstore.ErrNoBucket):
		return NotFound
	case errors.Is(err, objstore.ErrChanged):
		return Changed
	case errors.Is(err, objstore.ErrUnavailable), errors.Is(err, objstore.ErrThrottled), errors.Is(err, errSkipped):
		return Unavailable
	case errors.Is(err, dataset.ErrDiskFailed):
		return DiskFailed
	case errors.Is(err, cache.ErrNoSpace):
		return NoSpace
	case errors.Is(err, errReassigned):
		return NotCached
	}
	return Other
}

// permanent reports whether retrying the object is pointless.
func (r Reason) permanent() bool {
	return r == Forbidden || r == NotFound || r == Changed || r == DiskFailed
}

func detailFor(err error) string {
	text := strings.ReplaceAll(err.Error(), "\n", "; ")
	return strings.ToValidUTF8(text[:min(len(text), maxDetailBytes)], "?")
}
