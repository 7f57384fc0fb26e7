package tarindex

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/shardwell/shardwell/base/budget"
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
	// Budget is charged for the scans in progress and the cached indexes. Nil means no limit.
	Budget *budget.Budget
	Logger *slog.Logger
}

// A Cache builds tar indexes on demand and keeps the most recently used in memory. It is safe for
// concurrent use.
type Cache struct {
	cfg     Config
	built   atomic.Int64
	indexes *budget.LRU[chunk.ObjectID, *Index]

	mu    sync.Mutex
	scans map[scanKey]*sharedScan
}

// A Requester is the party on whose behalf a tar is scanned.
type Requester struct {
	Identity chunk.Identity
	Tenant   string // pays for the scan
}

// A scanKey includes the requester, so that one tenant's errors and delays do not affect another.
type scanKey struct {
	object chunk.ObjectID
	Requester
}

// A sharedScan is a scan in progress. The first request runs it and later ones wait for it.
type sharedScan struct {
	done chan struct{} // closed after the other fields are set

	index    *Index
	err      error
	canceled bool // the request that ran the scan ended first
}

// NewCache returns an empty Cache. The caller must start Run.
func NewCache(cfg Config) *Cache {
	return &Cache{
		cfg:     cfg,
		indexes: budget.NewLRU[chunk.ObjectID, *Index](cfg.Budget.Open(budget.System).Cache(budget.Memory)),
		scans:   make(map[scanKey]*sharedScan),
	}
}

// Run evicts indexes when others need their memory. It returns nil when ctx is done.
func (c *Cache) Run(ctx context.Context) error { return c.indexes.Run(ctx) }

// Built returns the number of completed scans.
func (c *Cache) Built() int64 { return c.built.Load() }

// Index returns the index of a tar. If it is not cached, Index calls open and scans the tar on
// behalf of who. Cached indexes are shared between identities, so the caller must authorize
// access to the tar. Errors wrap one of this package's errors if the tar cannot be indexed, and
// otherwise the error of open, the Source or ctx.
func (c *Cache) Index(
	ctx context.Context, obj chunk.Object, who Requester, open func() (Source, error),
) (*Index, error) {
	x, err := c.get(ctx, obj, scanKey{obj.ID(), who}, open)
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
		s.index, s.err = c.build(ctx, obj, key.Tenant, open)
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

// finish caches the result of a scan and wakes the waiters.
func (c *Cache) finish(key scanKey, s *sharedScan) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.scans, key)
	close(s.done)
	if s.err == nil {
		c.indexes.Add(key.object, s.index, s.index.Bytes())
	}
}

// build scans a tar within a tenant's share. A scan that cannot grow discards its work and waits
// for twice the memory that it needed. Scans that kept their memory while waiting could deadlock.
func (c *Cache) build(
	ctx context.Context, obj chunk.Object, tenant string, open func() (Source, error),
) (*Index, error) {
	r := &reservation{budget: c.cfg.Budget, tenant: tenant, wanted: initialScanBytes}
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
func (c *Cache) scan(
	ctx context.Context, obj chunk.Object, open func() (Source, error), r *reservation,
) (*Index, error) {
	if err := r.acquire(ctx); err != nil {
		return nil, err
	}
	defer r.held.Close()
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

// A reservation is the memory of one scan. All sizes are in bytes.
type reservation struct {
	budget *budget.Budget
	tenant string
	wanted int64 // the size of held, or what the next acquire waits for
	held   *budget.Reservation
}

func (r *reservation) acquire(ctx context.Context) (err error) {
	r.wanted = min(r.wanted, r.budget.MaxReservation())
	r.held, err = r.budget.Reserve(ctx, r.tenant, r.wanted)
	return err
}

// grow ensures that r covers the given usage. It returns errNoMemory instead of waiting.
func (r *reservation) grow(usage int64) error {
	if usage <= r.wanted {
		return nil
	}
	limit := r.budget.MaxReservation()
	if usage > limit {
		return fmt.Errorf("%w: raise the node's --memory", ErrTooLarge)
	}
	r.wanted = min(2*usage, limit)
	if !r.held.Resize(r.wanted) {
		return errNoMemory
	}
	return nil
}
