package pull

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

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// The cache's fetch window paces the transfers. A batch requests twice as many chunks, and at least
	// minParallel, so that the window stays full while it grows and while chunks wait for the disk.
	minParallel = 128
	// slotUnits is the size of a batch's semaphore. Each chunk takes slotUnits divided by the allowed concurrency.
	slotUnits = 1 << 30
	// maxMoves bounds the chunks in progress, and so the open files, of all non-urgent moves to this member. A slow
	// sender occupies at most its Request.Parallel of them.
	maxMoves = 128
	// Under a cluster-wide rate limit, a node starts only as many chunks as its equal share
	// transfers in this time. More would make each stream look stalled.
	rateLimitedSeconds = 4

	// Eviction is asynchronous, so a full cache gets this long to make space for a chunk.
	spaceTimeout      = time.Second
	spacePollInterval = spaceTimeout / 10

	// diskAttempts bounds how often a chunk is offered to a failing disk. A paused disk is marked down after four
	// timeouts, and only then does the next attempt wait for it.
	diskAttempts = 6

	// cancelGrace lets started chunks finish when the coordinator disappears. Its successor will
	// request them again.
	cancelGrace = 2 * time.Second
)

var (
	errSkipped    = errors.New("skipped because earlier origin requests failed")
	errReassigned = errors.New("this member's view assigns the chunk elsewhere")
)

// A fetcher executes a batch whose operation stores chunks.
type fetcher struct {
	*batch
	identity chunk.Identity
	parallel int64 // the most chunks in progress, whatever the window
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
		parallel: int64(cmp.Or(b.Parallel, slotUnits)),
		limiter:  rate.NewLimiter(rate.Inf, 0),
	}
	if limit := b.cfg.MaxOriginRate; limit > 0 && b.Source == "" {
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
	stored, forget := f.survey(ctx)
	defer forget()
	var running sync.WaitGroup
	defer running.Wait()
	slots := semaphore.NewWeighted(slotUnits)
	for i, item := range f.Items {
		obj := item.Object
		if f.Op == Move && !f.holdsAll(i) {
			// This member may evict a copy that it is not responsible for, so it must not confirm the move.
			f.record(0, 0, failure(i, errReassigned))
			continue
		}
		result, cached := Result{Item: i}, obj.Size
		if !stored[i] {
			result, cached = f.check(i)
		}
		if f.Op == Fetch {
			f.stats.CachedBytes.Add(cached)
		}
		if cached > 0 {
			f.keep(item)
		}
		f.record(cached, 0)
		if len(result.Missing) == 0 {
			f.record(0, 0, f.confirm(result))
		}
		state := &itemFetch{pending: len(result.Missing)}
		for _, index := range result.Missing {
			size := f.layout.SizeOf(obj, index)
			// Without free space, a fetch may be wasted. Start with one at a time, and add
			// concurrency as eviction proves able to make space.
			fits := f.cfg.Store.HasSpace(obj, f.inFlight.Load()+size)
			parallel := min(f.parallel, max(minParallel, 2*int64(f.cfg.Store.Concurrency(obj, f.identity))))
			if !fits {
				parallel = min(parallel, 1+f.reclaimed.Load())
			}
			weight := slotUnits / parallel
			if slots.Acquire(ctx, weight) != nil {
				return
			}
			err := f.admit(ctx, obj, index, state)
			f.inFlight.Add(size)
			running.Go(func() {
				defer slots.Release(weight)
				if err == nil {
					err = f.fetch(transferCtx, item, index)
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

// keep makes the stored chunks of an item count as if the batch had brought them.
func (f *fetcher) keep(item Item) {
	arrival := f.arrival(item)
	if f.Op == Populate {
		// The chunks may have arrived as copies, before the ring assigned them to this member. They may also have been
		// read since, so they must not become an unread save.
		arrival = evict.Arrival{Cause: evict.Move}
	}
	f.cfg.Store.Keep(item.Object, arrival)
}

// confirm returns the result of an item whose chunks are all stored.
func (f *fetcher) confirm(stored Result) Result {
	if f.Op == Populate && !f.holdsAll(stored.Item) {
		return failure(stored.Item, errReassigned)
	}
	return stored
}

// survey passes the small objects that a Fetch has to load to Config.Survey. It also returns, by item, which ones it
// has found to be stored already. The other operations have a source, and so need no search for copies.
func (f *fetcher) survey(ctx context.Context) (stored []bool, forget func()) {
	stored = make([]bool, len(f.Items))
	if f.Op != Fetch || f.cfg.Survey == nil {
		return stored, func() {}
	}
	var missing []chunk.Object
	for i, item := range f.Items {
		if f.layout.Chunks(item.Object.Size) != 1 {
			continue
		}
		result, _ := f.check(i)
		stored[i] = len(result.Missing) == 0
		if !stored[i] {
			missing = append(missing, item.Object)
		}
	}
	return stored, f.cfg.Survey(ctx, missing)
}

// holds reports whether this member's view makes it responsible for a chunk.
func (f *fetcher) holds(obj chunk.Object, id chunk.ObjectID, index uint32) bool {
	return f.cfg.Policy.Owns(obj, id, index*f.layout.BlocksPerChunk())
}

func (f *fetcher) holdsAll(item int) bool {
	obj := f.Items[item].Object
	id := obj.ID()
	return !slices.ContainsFunc(f.chunksOf(item), func(index uint32) bool { return !f.holds(obj, id, index) })
}

// yields reports whether the batch is a move that can wait.
func (f *fetcher) yields() bool { return f.Op == Move && !f.Urgent }

// arrival returns the reason why an item is stored, which decides what it may evict.
func (f *fetcher) arrival(item Item) evict.Arrival {
	switch {
	case f.reloadCause != nil:
		return evict.Arrival{Cause: f.reloadCause(item.Object)}
	case f.Op == Move:
		return evict.Arrival{Cause: evict.Move, LastRead: item.LastRead.UnixNano()}
	case f.Op == Populate:
		return evict.Arrival{Cause: evict.Save}
	case f.Force:
		return evict.Arrival{Cause: evict.ForcedWarmUp}
	}
	return evict.Arrival{Cause: evict.WarmUp}
}

// admit waits for the rate limits, or returns the reason not to fetch a chunk.
func (f *fetcher) admit(ctx context.Context, obj chunk.Object, index uint32, state *itemFetch) error {
	state.mu.Lock()
	err := state.err
	state.mu.Unlock()
	size := f.layout.SizeOf(obj, index)
	accepts := f.moveFilter.Load()
	switch {
	case ReasonFor(err).Permanent():
		return err
	case f.originDown.Load():
		return errSkipped
	case f.full.Load():
		return cache.ErrNoSpace
	case f.Op != Populate && !f.holds(obj, obj.ID(), index): // the writer's view may be the newer one
		return errReassigned
	case f.Op == Move && f.reloadCause == nil && accepts != nil && !(*accepts)(ctx, obj, index):
		return cache.ErrNoSpace
	case f.yields():
		if err := f.moveLimiter.WaitN(ctx, int(size)); err != nil {
			return err
		}
	}
	return f.limiter.WaitN(ctx, int(size))
}

func (f *fetcher) fetch(ctx context.Context, item Item, index uint32) error {
	obj := item.Object
	if f.yields() {
		if err := f.moveSlots.Acquire(ctx, 1); err != nil {
			return err
		}
		defer f.moveSlots.Release(1)
	}
	before := f.fetched.Load()
	wasHolder := f.holds(obj, obj.ID(), index)
	err := f.storeAcrossPauses(ctx, item, index)
	deadline := time.Now().Add(spaceTimeout)
	mayWait := f.Op == Fetch // otherwise a save or a drain is waiting
	for n := 0; mayWait && errors.Is(err, cache.ErrNoSpace) && time.Now().Before(deadline); n++ {
		if err := backoff.Sleep(ctx, backoff.Exponential(spacePollInterval, spaceTimeout, n)); err != nil {
			return err
		}
		if f.cfg.Store.HasSpace(obj, f.layout.BlockBytes) {
			err = f.storeAcrossPauses(ctx, item, index)
		}
	}
	isHolder := f.holds(obj, obj.ID(), index)
	reason := ReasonFor(err)
	switch {
	case f.Op == Move && err == nil && !isHolder:
		// The ring changed during the fetch, and this member may already have migrated its other chunks.
		return errReassigned
	case f.Op == Populate && (!wasHolder || !isHolder):
		// At best, the chunk is stored as a copy. The writer offers it again.
		return errReassigned
	case err == nil:
		f.fetched.Add(1)
		f.originDown.Store(false)
	case reason == NoSpace && (f.Op != Move || f.reloadCause != nil): // each item of a move has its own claim to space
		f.full.Store(true)
	case reason == Unavailable && f.fetched.Load() == before:
		f.originDown.Store(true)
	}
	return err
}

// storeAcrossPauses is like store, but a warm-up waits for a disk that has paused. The chunk keeps its slot meanwhile,
// which holds back the later downloads. Other operations fail at once, because a save or a drain may be waiting.
func (f *fetcher) storeAcrossPauses(ctx context.Context, item Item, index uint32) error {
	for attempt := 1; ; attempt++ {
		err := f.store(ctx, item, index)
		mayRetry := f.Op == Fetch && errors.Is(err, dataset.ErrDiskFailed) && attempt < diskAttempts
		if !mayRetry || !f.cfg.Store.AwaitDisk(ctx, item.Object) {
			return err
		}
	}
}

// store fetches a chunk once, with the identity of the operation.
func (f *fetcher) store(ctx context.Context, item Item, index uint32) error {
	obj := item.Object
	if f.Source != "" {
		key := chunkKey{obj.ID(), index}
		f.sources.Store(key, f.Source)
		defer f.sources.CompareAndDelete(key, f.Source)
	}
	if f.yields() {
		// Without an identity, the cache treats the fetch as a copy, which yields to the readers of all buckets.
		err := f.cfg.Store.Fetch(ctx, obj, index, f.arrival(item), chunk.NoIdentity)
		if !errors.Is(err, objstore.ErrCredentials) { // otherwise no member has delivered the chunk
			return err
		}
	}
	identity := f.identity
	switch f.Op {
	case Move:
		identity = objstore.BackgroundIdentity(obj)
	case Populate:
		identity = chunk.NoIdentity
	}
	return f.cfg.Store.Fetch(ctx, obj, index, f.arrival(item), identity)
}

// finish records the result of a chunk, and of its item if it was the last.
func (f *fetcher) finish(item int, index uint32, state *itemFetch, err error) {
	size := f.layout.SizeOf(f.Items[item].Object, index)
	switch {
	case err == nil && f.Op == Fetch:
		f.stats.FetchedBytes.Add(size)
		f.stats.LastFetch.Store(time.Now().Unix())
	case f.Op == Fetch && !errors.Is(err, errReassigned):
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
	result := Result{Item: item, Missing: state.missing}
	if state.err != nil {
		result.Reason = ReasonFor(state.err)
		result.Detail = DetailFor(state.err)
	}
	f.record(0, 0, result)
}
