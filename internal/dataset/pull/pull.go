// Package pull asks members to cache chunks that no reader has requested. Warm-ups, rebalancing, repair, drains and the
// caching of saved files all use it.
//
// A caller sends a [Request] with an [Operation] and a batch of items. The member fetches the items' chunks in parallel
// and reports a [Result] for each item. It uses its normal read path, at a lower priority than reads. The caller
// decides which chunks to request from which member, and uses [Reconcile] to repeat its requests until nothing is
// missing.
//
// See docs/design/retention.md.
package pull

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull/pullpb"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// MaxItems limits the items of a request, which keeps it within the size of a message.
	MaxItems = 1024
	// MaxParallel limits Request.Parallel.
	MaxParallel = 512

	// progressInterval is the period of a member's responses, which also show that it is working.
	progressInterval = 500 * time.Millisecond
)

// An Operation is what a member does with the items of a request.
type Operation = pullpb.Operation

// Operations. Except for Populate, a member fetches only chunks that its own view of the ring assigns to it.
const (
	// Check reports which chunks are missing.
	Check = pullpb.Operation_OPERATION_CHECK
	// Fetch loads chunks, and evicts other data if necessary.
	Fetch = pullpb.Operation_OPERATION_FETCH
	// Evict removes whole objects.
	Evict = pullpb.Operation_OPERATION_EVICT
	// Move copies chunks from Request.Source. Unless they are pinned, they replace only unused data. After a
	// successful Move, the member is responsible for the chunks, and the source can drop its copy.
	Move = pullpb.Operation_OPERATION_MOVE
	// Populate copies chunks that the source has just written. It never reads the origin. A member whose view
	// assigns a chunk elsewhere stores it as a copy, and reports [NotCached].
	Populate = pullpb.Operation_OPERATION_SEED
)

// A Request is a batch of work for one member.
type Request struct {
	Op             Operation
	Items          []Item // at most MaxItems
	Parallel       int    // the most chunks fetched at once; zero adapts to the transfer rate and memory
	BytesPerSecond int64  // for this request; zero means no limit
	Access         []byte // a tenant's credentials for Fetch; empty for the node's identity
	Source         string // ID of a member that has the chunks and is asked first; may be empty
	Urgent         bool   // exempts a Move from all limits for moves, and makes a Populate skip a slow member
	Force          bool   // lets a Fetch evict mounted data
	Renew          bool   // makes a Check count as a read
}

// An Item selects chunks of an object.
type Item struct {
	Object   chunk.Object
	Chunks   []uint32  // empty means all
	LastRead time.Time // for a Move
}

// Progress describes the work that a member has done since its previous report.
type Progress struct {
	Results      []Result
	CachedBytes  int64 // bytes that were already cached, were fetched or, for Evict, were removed
	FetchedBytes int64
}

// A Result is the outcome of one item.
type Result struct {
	Item    int    // index in Request.Items
	Reason  Reason // empty on success
	Detail  string
	Missing []uint32 // indexes of the failed chunks; if empty, Reason applies to all chunks
}

// Store is the local cache. [dataset.Store] implements and documents it.
type Store interface {
	Available(ctx context.Context, datasets []evict.Dataset) []dataset.Room
	HasSpace(obj chunk.Object, n int64) bool
	Missing(obj chunk.Object, chunks []uint32) ([]uint32, error)
	Concurrency(obj chunk.Object, id chunk.Identity) int
	Fetch(ctx context.Context, obj chunk.Object, index uint32, a evict.Arrival, id chunk.Identity) error
	Keep(obj chunk.Object, a evict.Arrival)
	AwaitDisk(ctx context.Context, obj chunk.Object) bool
	Evict(obj chunk.Object) (int64, error)
	Walk(ctx context.Context, want func(ring.Key) bool, visit func(chunk.Object) error) (unreadable int64, err error)
}

// Config configures a [Service].
type Config struct {
	Endpoint *rpc.Endpoint
	Policy   *dataset.Policy
	Store    Store
	Health   *health.Table

	// Authenticate returns the identity for Request.Access, which is usable until release is called.
	Authenticate func(ctx context.Context, access []byte) (id chunk.Identity, release func(), err error)

	// Survey, if not nil, makes the fetches of many small objects cheaper; see peer.Peers.Survey.
	Survey func(ctx context.Context, objects []chunk.Object) (forget func())

	MaxOriginRate int64 // the cluster's limit in bytes per second, or zero
	MoveRate      int64 // total bytes per second for non-urgent moves to this node; zero means no limit
}

// Stats counts the bytes that warm-ups have requested from this node.
type Stats struct {
	CachedBytes  atomic.Int64 // requested by warm-ups and already present
	FetchedBytes atomic.Int64 // fetched for warm-ups
	MissingBytes atomic.Int64 // requested by warm-ups and not obtained
	LastFetch    atomic.Int64 // when FetchedBytes last grew, in Unix seconds
}

// A Service sends one node's requests and executes those of other members. It is safe for concurrent use.
type Service struct {
	cfg         Config
	layout      dataset.Layout
	stats       Stats
	moveLimiter *rate.Limiter
	moveSlots   *semaphore.Weighted // see maxMoves
	sources     sync.Map            // Request.Source by chunkKey, while the chunk is being fetched
	moveFilter  atomic.Pointer[MoveFilter]
}

// A MoveFilter reports whether to store a chunk that another member hands over.
type MoveFilter func(ctx context.Context, obj chunk.Object, index uint32) bool

type chunkKey struct {
	object chunk.ObjectID
	index  uint32
}

// New returns a service and registers it with the endpoint.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, layout: cfg.Policy.Layout, moveLimiter: rate.NewLimiter(rate.Inf, 0)}
	s.moveSlots = semaphore.NewWeighted(maxMoves)
	if cfg.MoveRate > 0 {
		s.moveLimiter = rate.NewLimiter(rate.Limit(cfg.MoveRate), int(s.layout.ChunkBytes))
	}
	pullpb.RegisterWorkerServer(cfg.Endpoint, workerServer{Service: s})
	return s
}

// SetMoveFilter makes a Move fail for lack of space if accepts refuses its chunk.
func (s *Service) SetMoveFilter(accepts MoveFilter) { s.moveFilter.Store(&accepts) }

// Stats returns the node's counters.
func (s *Service) Stats() *Stats { return &s.stats }

// SourceOf returns the ID of the member that is offering the requested chunk to this node, or "".
func (s *Service) SourceOf(req chunk.Request) string {
	source, ok := s.sources.Load(chunkKey{req.ID, s.layout.ChunkOf(req.Span.First)})
	if !ok {
		return ""
	}
	return source.(string)
}
