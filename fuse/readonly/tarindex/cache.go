package tarindex

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Limits and defaults of a [Cache].
const (
	DefaultMemoryBytes = 64 << 20
	// DefaultScanBytes allows a few large scans or many shard-sized ones at once.
	DefaultScanBytes = 256 << 20

	DefaultDiskTimeout = 3 * time.Second

	scanShare    = 16 // a scan reserves 1/16 of the tar's size
	minScanBytes = 1 << 20

	prefetchBytes = 16 << 20 // readahead of a dense scan
	denseBlocks   = 4        // consecutive blocks that make a scan dense
)

// A Source reads one tar.
type Source interface {
	// ReadAt reads bytes, fetching them if necessary.
	ReadAt(ctx context.Context, p []byte, off int64) (int, error)
	// ReadCached reads bytes that this node holds; false when it lacks some of them.
	ReadCached(p []byte, off int64) bool
	// Prefetch starts fetching a range.
	Prefetch(off, n int64)
	Close()
}

// Config configures a [Cache].
type Config struct {
	Open func(obj chunk.Object) (Source, error) // uses the node's identity
	// Fetch, if not nil, gets an encoded index from the object's owner. On error, this node builds
	// the index.
	Fetch func(ctx context.Context, obj chunk.Object) ([]byte, error)

	// Publish, if not nil, sends a locally built index to the object's owner.
	Publish func(ctx context.Context, obj chunk.Object, encoded []byte) error
	// StripeThreshold is the size up to which a tar passes through a single owner. That owner
	// builds its own index, so streamed indexes of such tars are not published.
	StripeThreshold int64

	BlockBytes  int64 // read size
	MemoryBytes int64 // for completed indexes; 0 means DefaultMemoryBytes

	ScanBytes int64 // memory for concurrent scans, at least MaxIndexBytes; 0 means DefaultScanBytes

	// Dir, if not empty, stores indexes on disk. It is created if missing.
	Dir      string
	DirBytes int64 // size limit of Dir
	// DiskTimeout limits each operation on Dir.
	DiskTimeout time.Duration
	// Reserve accounts for a change in the size of Dir and reports whether it fits.
	Reserve func(delta int64) bool

	Logger *slog.Logger // nil discards
}

// Stats counts indexes by how a [Cache] obtained them.
type Stats struct {
	Scanned  atomic.Int64 // built by reading headers
	Streamed atomic.Int64 // built from blocks fetched for other reads
	Fetched  atomic.Int64 // fetched from the owner
	Received atomic.Int64 // published to this node
	Loaded   atomic.Int64 // read from disk
	Damaged  atomic.Int64 // rejected as invalid
}

// A Cache builds, stores and shares tar indexes. It is safe for concurrent use.
type Cache struct {
	cfg   Config
	stats Stats
	store *store
	scans *semaphore.Weighted

	ctx    context.Context // canceled by Close
	cancel context.CancelFunc
	group  sync.WaitGroup

	mu      sync.Mutex
	closed  bool
	memory  list.List // of *cacheEntry, most recently used first
	byID    map[chunk.ObjectID]*list.Element
	bytes   int64
	flights map[flightKey]*flight

	partials    partialSet
	unpublished chan chunk.Object // queue for publishLoop
}

type cacheEntry struct {
	id chunk.ObjectID
	x  *Index
}

// flightKey separates requests by identity, and local requests from those of peers.
type flightKey struct {
	id       chunk.ObjectID
	identity string
	usePeers bool
}

type opener = func(chunk.Object) (Source, error)

// A flight is a shared request for an index. It is canceled when its last waiter leaves.
type flight struct {
	waiters int // guarded by Cache.mu
	cancel  context.CancelFunc
	done    chan struct{}
	x       *Index // set, like err, before done is closed
	err     error
}

// ErrClosed means the Cache is closed.
var ErrClosed = errors.New("tar index cache is closed")

// NewCache returns a Cache. The caller must start [Cache.Run] and call [Cache.Close].
func NewCache(cfg Config) *Cache {
	if cfg.MemoryBytes <= 0 {
		cfg.MemoryBytes = DefaultMemoryBytes
	}
	if cfg.ScanBytes <= 0 {
		cfg.ScanBytes = DefaultScanBytes
	}
	cfg.ScanBytes = max(cfg.ScanBytes, MaxIndexBytes)
	if cfg.DiskTimeout <= 0 {
		cfg.DiskTimeout = DefaultDiskTimeout
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	l := &Cache{cfg: cfg, scans: semaphore.NewWeighted(cfg.ScanBytes), byID: make(map[chunk.ObjectID]*list.Element), flights: make(map[flightKey]*flight),
		unpublished: make(chan chunk.Object, maxUnpublished)}
	l.store = newStore(cfg, &l.stats)
	l.partials.init()
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

// Stats returns the counters.
func (l *Cache) Stats() *Stats { return &l.stats }

// Close cancels pending requests and waits for them.
func (l *Cache) Close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.cancel()
	l.group.Wait()
}

// Index returns a tar's index from memory, disk, its owner or a scan, in that order. Errors wrap
// one of this package's errors if the tar cannot be indexed, or the read error.
func (l *Cache) Index(ctx context.Context, obj chunk.Object) (*Index, error) {
	return l.IndexAs(ctx, obj, "", l.cfg.Open)
}

// IndexAs is like Index but scans with open, on behalf of identity. Cached indexes are shared
// between identities, so the caller must authorize access to the tar.
func (l *Cache) IndexAs(ctx context.Context, obj chunk.Object, identity string, open func(chunk.Object) (Source, error)) (*Index, error) {
	x, err := l.get(ctx, obj, flightKey{obj.ID(), identity, l.cfg.Fetch != nil}, open)
	if err == nil {
		err = x.Err()
	}
	if err != nil {
		return nil, fmt.Errorf("index %s: %w", obj.URI(), err)
	}
	return x, nil
}

// Encoded returns an index for a peer, without contacting other nodes. If the tar cannot be
// indexed, the result encodes the reason.
func (l *Cache) Encoded(ctx context.Context, obj chunk.Object) ([]byte, error) {
	x, err := l.get(ctx, obj, flightKey{obj.ID(), "", false}, l.cfg.Open)
	if err != nil {
		return nil, fmt.Errorf("index %s: %w", obj.URI(), err)
	}
	return encode(x, obj.ID()), nil
}

// get returns an index from memory, or joins or starts a flight.
func (l *Cache) get(ctx context.Context, obj chunk.Object, key flightKey, open opener) (*Index, error) {
	l.mu.Lock()
	if x := l.fromMemory(key.id); x != nil {
		l.mu.Unlock()
		return x, nil
	}
	f := l.flights[key]
	if f == nil {
		if l.closed {
			l.mu.Unlock()
			return nil, ErrClosed
		}
		f = &flight{done: make(chan struct{})}
		l.flights[key] = f
		l.start(f, key, obj, open)
	}
	f.waiters++
	l.mu.Unlock()
	select {
	case <-f.done:
		return f.x, f.err
	case <-ctx.Done():
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	f.waiters--
	if f.waiters == 0 { // the next request resumes the scan
		f.cancel()
		if l.flights[key] == f {
			delete(l.flights, key)
		}
	}
	return nil, ctx.Err()
}

// start begins loading an index. The caller must hold mu.
func (l *Cache) start(f *flight, key flightKey, obj chunk.Object, open opener) {
	ctx, cancel := context.WithCancel(l.ctx)
	f.cancel = cancel
	l.group.Go(func() {
		defer cancel()
		x, err := l.find(ctx, obj, key, open)
		if err != nil && l.ctx.Err() != nil {
			err = ErrClosed
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		f.x, f.err = x, err
		if l.flights[key] == f {
			delete(l.flights, key)
		}
		close(f.done)
	})
}

// find gets an index that is not in memory.
func (l *Cache) find(ctx context.Context, obj chunk.Object, key flightKey, open opener) (*Index, error) {
	if x := l.store.load(key.id, obj.Size); x != nil {
		l.addToMemory(key.id, x)
		return x, nil
	}
	if key.usePeers {
		b, err := l.cfg.Fetch(ctx, obj)
		if err == nil {
			var x *Index
			if x, err = decode(b, key.id, obj.Size); err == nil {
				l.stats.Fetched.Add(1)
				l.addToMemory(key.id, x)
				l.store.save(key.id, b)
				return x, nil
			}
			l.stats.Damaged.Add(1)
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if !errors.Is(err, chunk.ErrNotCached) {
			l.cfg.Logger.Info("cannot fetch tar index from its owner", "object", obj.URI(), "error", err)
		}
	}
	return l.scan(ctx, obj, key.id, open)
}

// scan reads the headers of a tar, resuming any earlier partial scan.
func (l *Cache) scan(ctx context.Context, obj chunk.Object, id chunk.ObjectID, open opener) (*Index, error) {
	room := max(minScanBytes, min(obj.Size/scanShare, MaxIndexBytes))
	if err := l.scans.Acquire(ctx, room); err != nil {
		return nil, err
	}
	defer l.scans.Release(room)
	g := l.partials.acquire(obj, id)
	defer l.partials.release(g)
	g.lockForScan()
	defer g.unlockAfterScan()
	if g.s == nil { // already completed
		if x := l.local(id, obj.Size); x != nil {
			l.addToMemory(id, x)
			return x, nil
		}
		g.s = NewScanner(obj.Size)
	}
	src, err := open(obj)
	if err != nil {
		return nil, err
	}
	defer src.Close()
	r := &scanReader{size: obj.Size, buf: make([]byte, l.cfg.BlockBytes), at: -1, src: src}
	r.read = func(p []byte, off int64) error {
		n, err := src.ReadAt(ctx, p, off)
		if n == len(p) {
			return nil
		}
		if err == nil || errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		return err
	}
	defer l.partials.updateSize(g)
	if err := g.s.Scan(r); err != nil {
		return nil, err
	}
	l.stats.Scanned.Add(1)
	return l.complete(g, true), nil
}

// complete stores a finished index and optionally publishes it. g.mu must be held.
func (l *Cache) complete(g *partialIndex, publish bool) *Index {
	x := g.s.Index()
	g.end()
	l.addToMemory(g.id, x)
	l.store.save(g.id, encode(x, g.id))
	if publish && l.cfg.Publish != nil {
		select {
		case l.unpublished <- g.obj:
		default:
		}
	}
	if left, first := x.Omitted(); left > 0 || x.Damage() != "" {
		args := []any{"object", g.obj.URI(), "members", x.Files(), "omitted", left, "damage", x.Damage()}
		if left > 0 {
			args = append(args, "first", first[0].Name, "reason", first[0].Reason)
		}
		l.cfg.Logger.Info("tar has omitted members", args...)
	}
	return x
}

// fromMemory returns a cached index, or nil. l.mu must be held.
func (l *Cache) fromMemory(id chunk.ObjectID) *Index {
	e := l.byID[id]
	if e == nil {
		return nil
	}
	l.memory.MoveToFront(e)
	return e.Value.(*cacheEntry).x
}

// addToMemory caches an index, evicting the least recently used.
func (l *Cache) addToMemory(id chunk.ObjectID, x *Index) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byID[id] != nil {
		return
	}
	l.byID[id] = l.memory.PushFront(&cacheEntry{id, x})
	l.bytes += x.Bytes()
	for l.bytes > l.cfg.MemoryBytes && l.memory.Len() > 1 {
		b := l.memory.Remove(l.memory.Back()).(*cacheEntry)
		delete(l.byID, b.id)
		l.bytes -= b.x.Bytes()
	}
}

// Observe extends a tar's index with a fetched block. Blocks may arrive in any order. It does not
// block or retain data.
func (l *Cache) Observe(obj chunk.Object, id chunk.ObjectID, off int64, data []byte) {
	if !strings.HasSuffix(obj.Key, ".tar") {
		return
	}
	g := l.partials.acquire(obj, id)
	defer l.partials.release(g)
	if l.partials.feed(g, off, data) {
		l.partials.queue(g)
	}
}

// Run completes and publishes streamed indexes until ctx is done.
func (l *Cache) Run(ctx context.Context) error {
	l.store.loadDir()
	var giving sync.WaitGroup
	defer giving.Wait()
	giving.Go(func() { l.publishLoop(ctx) })
	buf := make([]byte, l.cfg.BlockBytes)
	for {
		select {
		case <-ctx.Done():
			return nil
		case g := <-l.partials.ready:
			l.advance(g, buf)
			l.partials.unqueue(g)
		}
	}
}

// errNotCached pauses a scan at bytes that have not arrived.
var errNotCached = errors.New("bytes are not cached")

// advance continues a partial index from locally cached blocks.
func (l *Cache) advance(g *partialIndex, buf []byte) {
	if g.scanners.Load() > 0 {
		return // the running scan will complete it
	}
	g.lockForScan()
	defer g.unlockAfterScan()
	if g.s == nil {
		return
	}
	defer l.partials.updateSize(g)
	if !g.s.Done() {
		src, err := l.cfg.Open(g.obj)
		if err != nil {
			return
		}
		defer src.Close()
		r := &scanReader{size: g.obj.Size, buf: buf, at: -1, read: func(p []byte, off int64) error {
			if !l.partials.readBuffered(g, p, off) && !src.ReadCached(p, off) {
				return errNotCached
			}
			return nil
		}}
		if g.s.Scan(r) != nil {
			return
		}
	}
	if l.store.has(g.id) { // already stored
		g.end()
		return
	}
	l.stats.Streamed.Add(1)
	l.complete(g, g.obj.Size > l.cfg.StripeThreshold)
}
