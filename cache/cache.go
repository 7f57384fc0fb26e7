// Package cache implements the read path of a node: memory, disk, peers and the origin.
//
// [File.ReadAt] and [Cache.ServeBlocks] return the blocks that the node holds and wait for the
// rest. All waiters for a block share one fetch, which tries [Config.Peers] and then
// [Config.Origin]. A block is available from memory as soon as it arrives and is written to disk in
// the background. Transfers that no reader is blocked on ([File.Prefetch], [File.EnsureCached]) go
// through one scheduler, which paces them by priority, bandwidth and space.
//
// A read returns either the bytes of one object version or an error. The error keeps its [objstore.ClassOf] class. A
// disk failure is treated as a cache miss. The package does not predict reads (see fuse/prefetch) or choose peers (see
// peer). It does not check authorization either: it serves cached data to every caller.
//
// The lock order is scheduler.mu, object.mu, then Cache.mu or pageStore.mu. None is held during
// I/O. See docs/design/reads.md for the order of all other waits.
package cache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/shardwell/shardwell/base/meter"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// DefaultProgressTimeout is the default for [Config.ProgressTimeout].
const DefaultProgressTimeout = 60 * time.Second

var (
	// ErrClosed is returned by operations that need a fetch after [Cache.Close].
	ErrClosed = errors.New("cache is closed")
	// ErrNoSpace is returned by [File.EnsureCached] if the node could not store the data.
	ErrNoSpace = errors.New("no cache space for the data")
)

// Config configures a [Cache]. Geometry, Arena and Origin are required. Its functions must not
// block.
type Config struct {
	Geometry chunk.Geometry
	Arena    *mem.Arena   // each buffer must hold a block
	Disk     Tier         // nil keeps blocks only in memory
	Memory   MemoryPolicy // used only if Disk is nil; nil evicts the least recently used block

	// ProtectFor and History are used with Memory; see [evict.Expiry] and [evict.History].
	ProtectFor time.Duration
	History    *evict.History

	// Lender, if not nil, lets the cache borrow memory for extra buffers; see [mem.Arena.Grow]. The caller must then
	// start [Cache.Run], which gives the memory back.
	Lender Lender

	// Peers is tried first. It returns [chunk.ErrNotCached] if this node should read the origin.
	// It may also be a [chunk.Hinter].
	Peers  chunk.Fetcher
	Origin chunk.Fetcher

	// Level returns the [chunk.Level] for this node's fetch of the request's chunk. Levels prevent deadlock between
	// nodes: a fetch may wait only for fetches of a lower level. The function must not call the Cache. The default is
	// [chunk.LevelOwner].
	Level func(chunk.Request) chunk.Level

	// OriginUnreachable reports whether this node cannot reach a bucket. Peers must then get uncached data through
	// another node.
	OriginUnreachable func(objstore.Bucket) bool

	// OriginPath returns the state of the network between this node and a bucket. It must not block.
	OriginPath func(objstore.Bucket) objstore.Path

	// LinkRate is the speed of this node's network link in bytes per second, or 0 if it is unknown.
	LinkRate float64

	// CountStall tracks how many fetches and opens are blocked on disk writes. It is called with delta 1 when such a
	// wait begins, and with -1 when the wait ends. id is the object that is being written.
	CountStall func(id chunk.ObjectID, delta int64)

	// MayBypass reports whether [File.ReadExact] may read an object directly from the origin, instead of through the
	// object's owners. The default is true.
	MayBypass func(chunk.Object, chunk.ObjectID) bool

	// OwnsPart reports whether this node owns any chunk of an object. The default is true.
	OwnsPart func(chunk.Object, chunk.ObjectID) bool

	// Owns reports whether this node owns a block, and so must retain it. While the disk cannot keep up, the cache
	// skips writing blocks that the node does not own. The default is true.
	Owns func(obj chunk.Object, id chunk.ObjectID, block uint32) bool

	// HasRoom reports whether n more bytes of an object fit into free space and into its quotas. It
	// limits [Cache.FetchOwned]. The default is true.
	HasRoom func(obj chunk.Object, id chunk.ObjectID, n int64) bool
	// Keeps is like HasRoom, but considers only the cache policy and the quotas. If it holds without HasRoom,
	// FetchOwned may use the relay reserve. The default is true.
	Keeps func(obj chunk.Object, id chunk.ObjectID, n int64) bool
	// MakeRoom, if not nil, evicts unused data to make room for n more bytes of an object. HasRoom may still be false
	// afterwards.
	MakeRoom func(ctx context.Context, obj chunk.Object, id chunk.ObjectID, n int64)
	// MayMakeRoom, if not nil, reports whether storing more of an object would probably evict unused data.
	MayMakeRoom func(obj chunk.Object, id chunk.ObjectID) bool

	// ProgressTimeout is the maximum time a read waits for its next block, including retries.
	ProgressTimeout time.Duration

	Logger *slog.Logger // nil discards
}

func (c *Config) setDefaults() {
	c.ProgressTimeout = cmp.Or(c.ProgressTimeout, DefaultProgressTimeout)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.Disk != nil {
		c.Memory = nil
	}
	if c.Level == nil {
		c.Level = func(chunk.Request) chunk.Level { return chunk.LevelOwner }
	}
	if c.OriginUnreachable == nil {
		c.OriginUnreachable = func(objstore.Bucket) bool { return false }
	}
	if c.OriginPath == nil {
		c.OriginPath = func(objstore.Bucket) objstore.Path { return objstore.Path{} }
	}
	if c.CountStall == nil {
		c.CountStall = func(chunk.ObjectID, int64) {}
	}
	if c.MayBypass == nil {
		c.MayBypass = func(chunk.Object, chunk.ObjectID) bool { return true }
	}
	if c.Owns == nil {
		c.Owns = func(chunk.Object, chunk.ObjectID, uint32) bool { return true }
	}
	if c.HasRoom == nil {
		c.HasRoom = func(chunk.Object, chunk.ObjectID, int64) bool { return true }
	}
	if c.Keeps == nil {
		c.Keeps = func(chunk.Object, chunk.ObjectID, int64) bool { return true }
	}
	if c.OwnsPart == nil {
		c.OwnsPart = func(chunk.Object, chunk.ObjectID) bool { return true }
	}
}

// A Cache is the read path of one node. Its methods are safe for concurrent use.
type Cache struct {
	cfg           Config
	pages         *pageStore
	loan          loan
	sched         *scheduler
	traffic       trafficTable
	streamed      streamedSet
	streamedSmall streamedSet // separate, so that millions of small files do not displace the shards
	wholes        wholeReads
	stats         Stats
	loading       *semaphore.Weighted // buffers into which views read blocks; see maxLoading

	onChanged func(chunk.Object)                 // see SetOnChanged; may be nil
	onRefused func(chunk.Identity, chunk.Object) // see SetOnRefused; may be nil

	reserved     [numSpaces]atomic.Int64 // referenced blocks, by the space they are charged to
	dirty        atomic.Int64            // blocks queued for writing
	aheadBytes   atomic.Int64            // being fetched by FetchOwned
	omittedAt    atomic.Int64            // Unix nanoseconds at which the disk was last too slow for a copy
	diskRejected atomic.Bool             // the latest write of any object failed

	diskOpens, diskReads, diskWrites meter.Meter // see DiskProgress

	diskDown atomic.Bool // the latest Tier.Acquire failed

	ctx     context.Context // parent of all fetches
	cancel  context.CancelFunc
	workers sync.WaitGroup // fetches and disk writers

	mu      sync.Mutex
	closed  bool
	objects map[chunk.ObjectID]*object // referenced objects
}

var _ chunk.BlockServer = (*Cache)(nil)

// SetOnChanged sets a function to call when a fetch finds that a version no longer exists at the origin. The function
// runs before any waiter receives the error, and may block. Call SetOnChanged before the first read.
func (c *Cache) SetOnChanged(f func(chunk.Object)) { c.onChanged = f }

// SetOnRefused sets a function to call when the origin denies an identity access to an object during a fetch. The same
// rules apply as for [Cache.SetOnChanged].
func (c *Cache) SetOnRefused(f func(chunk.Identity, chunk.Object)) { c.onRefused = f }

// New returns a Cache. The caller must close it. It fails if the geometry is invalid, Arena or
// Origin is missing, or a block does not fit in a buffer.
func New(cfg Config) (*Cache, error) {
	if err := cfg.Geometry.Validate(); err != nil {
		return nil, err
	}
	if cfg.Arena == nil || cfg.Origin == nil {
		return nil, errors.New("cache: Arena and Origin are required")
	}
	if n := cfg.Arena.BufBytes(); int64(n) < cfg.Geometry.BlockBytes {
		return nil, fmt.Errorf("cache: arena buffer size %d is less than block size %d", n, cfg.Geometry.BlockBytes)
	}
	cfg.setDefaults()
	c := &Cache{cfg: cfg, objects: make(map[chunk.ObjectID]*object), traffic: newTrafficTable()}
	c.pages = newPageStore(cfg.Arena, cfg.Memory, &c.stats.MemoryBlocks)
	c.sched = newScheduler(cfg.Geometry, cfg.Arena.Buffers())
	c.wholes.fetches = make(map[chunk.ObjectID]*wholeFetch)
	if adapter, ok := cfg.Disk.(interface{ whole() WholeTier }); ok {
		c.wholes.tier = adapter.whole()
	}
	c.streamed.limit = streamedPerBuffer * cfg.Arena.Buffers()
	c.streamedSmall.limit = c.streamed.limit
	c.loading = semaphore.NewWeighted(c.maxLoading())
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c, nil
}

// Close cancels all fetches and waits for pending disk writes. Blocked calls return [ErrClosed].
// Files may be closed afterwards.
func (c *Cache) Close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.cancel()
	c.workers.Wait()
	c.pages.close()
}

// Stats returns the live counters.
func (c *Cache) Stats() *Stats { return &c.stats }

// OpenAs opens an object version without fetching anything. Each fetch calls identity to select
// its origin credentials. The caller must have authorized the read. It returns [ErrClosed] after
// Close, and rejects a size that is negative or above [chunk.MaxObjectBytes].
func (c *Cache) OpenAs(obj chunk.Object, identity func() chunk.Identity) (*File, error) {
	if obj.Size < 0 || obj.Size > chunk.MaxObjectBytes {
		return nil, fmt.Errorf("open %s: size %d is out of range", obj.URI(), obj.Size)
	}
	o, err := c.acquire(obj, obj.ID())
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", obj.URI(), err)
	}
	o.files.Add(1)
	return &File{obj: o, version: obj, identity: identity, lane: c.sched.laneFor(obj, identity())}, nil
}
