package tarindex

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/sync/semaphore"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// initialScanBytes is a scan's first reservation. It fits a block and several thousand members.
const initialScanBytes = 1 << 20

// A Source reads one tar.
type Source interface {
	// ReadAt reads bytes, fetching them if necessary.
	ReadAt(ctx context.Context, p []byte, off int64) (int, error)
	// Prefetch starts fetching a range.
	Prefetch(off, n int64)
	Close()
}

// Config configures a [Cache].
type Config struct {
	BlockBytes int64 // read size
	// MemoryBytes limits the completed indexes and, separately, the scans in progress. A single
	// index may exceed it, up to MaxIndexBytes, and is then the only one of its group.
	MemoryBytes int64
	Logger      *slog.Logger
}

// A Cache builds tar indexes on demand and keeps the most recently used in memory. It is safe for
// concurrent use.
type Cache struct {
	cfg        Config
	scanMemory *semaphore.Weighted
	built      atomic.Int64

	mu      sync.Mutex
	indexes *simplelru.LRU[chunk.ObjectID, *Index]
	bytes   int64 // of indexes
	scans   map[scanKey]*sharedScan
}

// A scanKey includes the identity, so that one tenant's errors and delays do not affect another.
type scanKey struct {
	object   chunk.ObjectID
	identity chunk.Identity
}

// A sharedScan is a scan in progress. The first request runs it and later ones wait for it.
type sharedScan struct {
	done chan struct{} // closed after the other fields are set

	index    *Index
	err      error
	canceled bool // the request that ran the scan ended first
}

// NewCache returns an empty Cache.
func NewCache(cfg Config) *Cache {
	indexes, _ := simplelru.NewLRU[chunk.ObjectID, *Index](math.MaxInt, nil) // fails only if the size is not positive
	return &Cache{
		cfg:        cfg,
		scanMemory: semaphore.NewWeighted(cfg.MemoryBytes),
		indexes:    indexes,
		scans:      make(map[scanKey]*sharedScan),
	}
}

// Built returns the number of completed scans.
func (c *Cache) Built() int64 { return c.built.Load() }

// Index returns the index of a tar. If it is not cached, Index calls open and scans the tar on
// behalf of identity. Cached indexes are shared between identities, so the caller must authorize
// access to the tar. Errors wrap one of this package's errors if the tar cannot be indexed, and
// otherwise the error of open, the Source or ctx.
func (c *Cache) Index(
	ctx context.Context, obj chunk.Object, identity chunk.Identity, open func() (Source, error),
) (*Index, error) {
	x, err := c.get(ctx, obj, scanKey{obj.ID(), identity}, open)
	if err == nil {
		err = x.Err()
	}
	if err != nil {
		return nil, fmt.Errorf("index %s: %w", obj.URI(), err)
	}
	return x, nil
}

// get returns a cached index, waits for a scan in progress, or runs a scan.
func (c *Cache) get(ctx context.Context, obj chunk.Object, key scanKey, open func() (Source, error)) (*Index, error) {
	c.mu.Lock()
	if x, ok := c.indexes.Get(key.object); ok {
		c.mu.Unlock()
		return x, nil
	}
	s, running := c.scans[key]
	if !running {
		s = &sharedScan{done: make(chan struct{})}
		c.scans[key] = s
	}
	c.mu.Unlock()

	if !running {
		s.index, s.err = c.build(ctx, obj, open)
		s.canceled = s.err != nil && ctx.Err() != nil
		c.finish(key, s)
		return s.index, s.err
	}
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-s.done:
	}
	if s.canceled {
		return c.get(ctx, obj, key, open)
	}
	return s.index, s.err
}

// finish caches the result of a scan, evicts the least recently used indexes and wakes the waiters.
func (c *Cache) finish(key scanKey, s *sharedScan) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.scans, key)
	close(s.done)
	if s.err != nil || c.indexes.Contains(key.object) {
		return
	}
	c.indexes.Add(key.object, s.index)
	c.bytes += s.index.Bytes()
	for c.bytes > c.cfg.MemoryBytes && c.indexes.Len() > 1 {
		_, evicted, _ := c.indexes.RemoveOldest()
		c.bytes -= evicted.Bytes()
	}
}

// build scans a tar within the memory limit. A scan that cannot grow discards its work and waits
// for twice the memory that it needed. Scans that kept their memory while waiting could deadlock.
func (c *Cache) build(ctx context.Context, obj chunk.Object, open func() (Source, error)) (*Index, error) {
	r := &reservation{memory: c.scanMemory, limit: c.cfg.MemoryBytes, wanted: initialScanBytes}
	for {
		x, err := c.scan(ctx, obj, open, r)
		if errors.Is(err, errNoMemory) {
			continue
		}
		if err != nil {
			return nil, err
		}
		c.built.Add(1)
		c.logOmissions(obj, x)
		return x, nil
	}
}

// scan makes one attempt to index a tar. It returns errNoMemory if r cannot grow.
func (c *Cache) scan(ctx context.Context, obj chunk.Object, open func() (Source, error), r *reservation) (*Index, error) {
	if err := r.acquire(ctx); err != nil {
		return nil, err
	}
	defer r.release()
	src, err := open()
	if err != nil {
		return nil, err
	}
	defer src.Close()
	blocks := newBlockReader(obj.Size, c.cfg.BlockBytes, func(p []byte, off int64) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		n, err := src.ReadAt(ctx, p, off)
		if n == len(p) {
			return nil
		}
		if err == nil || errors.Is(err, io.EOF) {
			return io.ErrUnexpectedEOF
		}
		return err
	})
	blocks.prefetch = src.Prefetch
	return scanHeaders(blocks, obj.Size, func(bytes int64) error { return r.grow(c.cfg.BlockBytes + bytes) })
}

func (c *Cache) logOmissions(obj chunk.Object, x *Index) {
	count, first := x.Omitted()
	if count == 0 && x.Damage() == "" {
		return
	}
	args := []any{"object", obj.URI(), "members", x.Files(), "omitted", count, "damage", x.Damage()}
	if count > 0 {
		args = append(args, "first", first[0].Name, "reason", first[0].Reason)
	}
	c.cfg.Logger.Info("tar has omitted members", args...)
}

// errNoMemory means that other scans hold the memory that a scan needs.
var errNoMemory = errors.New("no memory for the tar index")

// A reservation is one scan's part of the memory for scans. All sizes are in bytes.
type reservation struct {
	memory *semaphore.Weighted
	limit  int64 // size of memory; a scan that holds all of it runs alone
	wanted int64 // what the next acquire waits for
	held   int64
}

func (r *reservation) acquire(ctx context.Context) error {
	n := min(r.wanted, r.limit)
	if err := r.memory.Acquire(ctx, n); err != nil {
		return err
	}
	r.held = n
	return nil
}

// grow ensures that r covers the given usage. It returns errNoMemory instead of waiting.
func (r *reservation) grow(usage int64) error {
	if usage <= r.held || r.held == r.limit {
		return nil
	}
	r.wanted = min(2*usage, r.limit)
	if !r.memory.TryAcquire(r.wanted - r.held) {
		return errNoMemory
	}
	r.held = r.wanted
	return nil
}

func (r *reservation) release() {
	r.memory.Release(r.held)
	r.held = 0
}
