package warm

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// The cache's fetch window paces the transfers. These limits only have to keep it full.
	defaultParallel = 128
	maxParallel     = 512
	// Under a cluster-wide rate limit, a node starts only as many chunks as its equal share
	// transfers in this time. More would make each stream look stalled.
	rateLimitedSeconds = 4

	// Eviction is asynchronous, so a full cache gets this long to make space for a chunk.
	spaceTimeout      = time.Second
	spacePollInterval = spaceTimeout / 10

	// cancelGrace lets started chunks finish when the coordinator disappears. Its successor will
	// request them again.
	cancelGrace = 2 * time.Second
)

var (
	errSkipped    = errors.New("skipped because earlier origin requests failed")
	errReassigned = errors.New("this member's view assigns the chunk elsewhere")
)

// A fetcher executes an opFetch or opFill batch.
type fetcher struct {
	*batch
	identity chunk.Identity
	parallel int64
	limiter  *rate.Limiter

	inFlight   atomic.Int64 // bytes
	fetched    atomic.Int64 // chunks
	reclaimed  atomic.Int64 // chunks that were stored although the cache had no free space
	full       atomic.Bool  // the cache has rejected a chunk
	originDown atomic.Bool  // a fetch has timed out while no other succeeded
}

// An itemFetch collects the chunk results of one item.
type itemFetch struct {
	mu      sync.Mutex
	pending int
	missing []uint32
	err     error // the first failure
}

func newFetcher(b *batch, identity chunk.Identity) *fetcher {
	f := &fetcher{
		batch:    b,
		identity: identity,
		parallel: int64(cmp.Or(b.Parallel, defaultParallel)),
		limiter:  rate.NewLimiter(rate.Inf, 0),
	}
	if limit := b.cfg.MaxOriginRate; limit > 0 {
		share := limit / int64(max(1, b.layout.Ring.Current().Len()))
		f.parallel = min(f.parallel, max(2, share*rateLimitedSeconds/b.layout.ChunkBytes))
	}
	if b.BytesPerSecond > 0 {
		f.limiter = rate.NewLimiter(rate.Limit(b.BytesPerSecond), int(b.layout.ChunkBytes))
		f.limiter.AllowN(time.Now(), int(b.layout.ChunkBytes)) // no initial burst
	}
	return f
}

func (f *fetcher) run(ctx context.Context) {
	transferCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(cancelGrace, cancel) })()
	var running sync.WaitGroup
	defer running.Wait()
	slots := semaphore.NewWeighted(f.parallel)
	for i, item := range f.Items {
		obj := item.Object
		result, cached := f.check(i)
		if f.Op == opFetch {
			f.stats.CachedBytes.Add(cached)
		}
		f.record(cached, 0)
		if len(result.Missing) == 0 {
			f.record(0, 0, result)
		}
		state := &itemFetch{pending: len(result.Missing)}
		for _, index := range result.Missing {
			size := f.layout.SizeOf(obj, index)
			// Without free space, a fetch may be wasted. Start with one at a time, and add
			// concurrency as eviction proves able to make space.
			fits, weight := f.cfg.Store.HasSpace(obj, f.inFlight.Load()+size), int64(1)
			if !fits {
				weight = max(1, f.parallel/(1+f.reclaimed.Load()))
			}
			if slots.Acquire(ctx, weight) != nil {
				return
			}
			err := f.admit(ctx, obj, index, state)
			f.inFlight.Add(size)
			running.Go(func() {
				defer slots.Release(weight)
				if err == nil {
					err = f.fetch(transferCtx, obj, index)
				}
				f.inFlight.Add(-size)
				if err == nil && !fits {
					f.reclaimed.Add(1)
				}
				f.finish(i, index, state, err)
			})
		}
	}
}

// admit waits for the rate limit, or returns the reason not to fetch a chunk.
func (f *fetcher) admit(ctx context.Context, obj chunk.Object, index uint32, state *itemFetch) error {
	state.mu.Lock()
	err := state.err
	state.mu.Unlock()
	id, size, policy := obj.ID(), f.layout.SizeOf(obj, index), f.cfg.Policy
	switch {
	case reasonFor(err).permanent():
		return err
	case f.originDown.Load():
		return errSkipped
	case f.full.Load(), f.Op == opFill && !f.cfg.Store.HasSpace(obj, f.inFlight.Load()+size):
		return cache.ErrNoSpace
	case !policy.Owns(obj, id, index*f.layout.BlocksPerChunk()) &&
		!slices.Contains(dataset.Holders(f.layout.Ring.Current(), f.layout.Key(obj, id, index), 1, dataset.Alive),
			policy.Self):
		return errReassigned
	}
	return f.limiter.WaitN(ctx, int(size))
}

func (f *fetcher) fetch(ctx context.Context, obj chunk.Object, index uint32) error {
	priority := chunk.Bulk
	if f.Op == opFill {
		priority = chunk.Idle
	}
	before := f.fetched.Load()
	err := f.cfg.Store.Fetch(ctx, obj, index, priority, f.identity)
	start := time.Now()
	for delay := spacePollInterval; errors.Is(err, cache.ErrNoSpace) && time.Since(start) < spaceTimeout; delay *= 2 {
		if err := backoff.Sleep(ctx, delay); err != nil {
			return err
		}
		if f.cfg.Store.HasSpace(obj, f.layout.BlockBytes) {
			err = f.cfg.Store.Fetch(ctx, obj, index, priority, f.identity)
		}
	}
	switch reason := reasonFor(err); {
	case err == nil:
		f.fetched.Add(1)
		f.originDown.Store(false)
	case reason == NoSpace:
		f.full.Store(true)
	case reason == Unavailable && f.fetched.Load() == before:
		f.originDown.Store(true)
	}
	return err
}

// finish records the result of a chunk, and of its item if it was the last.
func (f *fetcher) finish(item int, index uint32, state *itemFetch, err error) {
	size := f.layout.SizeOf(f.Items[item].Object, index)
	switch {
	case err == nil && f.Op == opFill:
		f.stats.FilledBytes.Add(size)
	case err == nil:
		f.stats.FetchedBytes.Add(size)
	case f.Op == opFetch && !errors.Is(err, errReassigned):
		f.stats.MissingBytes.Add(size)
	}
	state.mu.Lock()
	defer state.mu.Unlock()
	if err == nil {
		f.record(size, size)
	} else {
		state.missing = append(state.missing, index)
		if state.err == nil {
			state.err = err
		}
	}
	state.pending--
	if state.pending > 0 {
		return
	}
	result := itemResult{Item: item, Missing: state.missing}
	if state.err != nil {
		result.Reason, result.Detail = reasonFor(state.err), detailFor(state.err)
	}
	f.record(0, 0, result)
}
