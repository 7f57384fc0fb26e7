package warm

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc"
)

// progressInterval is the period of progress reports at every level.
const progressInterval = 500 * time.Millisecond

// Config configures a [Service]. All fields but Budget are required.
type Config struct {
	Endpoint *rpc.Endpoint
	Members  func() []member.Member
	Policy   *dataset.Policy
	Pull     *pull.Service
	Metadata objstore.Metadata
	Logger   *slog.Logger

	// Locate returns the bucket and key that a URI refers to.
	Locate func(config.URI) (objstore.Bucket, string, error)
	// OpenSnapshot opens the snapshot that Target.Snapshot names.
	OpenSnapshot func(ctx context.Context, location string) (*Snapshot, error)
	OpenSource   SourceOpener
	// SaveManifest stores the list of a pin's objects for use during origin outages. The objects may be in any order.
	SaveManifest func(context.Context, manifest.Header, iter.Seq[objstore.Info]) (dataset.ManifestRef, error)
	OpenManifest func(context.Context, dataset.ManifestRef) (*manifest.Reader, error)

	Budget *budget.Budget // charged for targets and for lists of names and objects; nil for no limit

	stats *Stats // set by New
}

// Stats counts the work of one node.
type Stats struct {
	*pull.Stats
	Running atomic.Int64 // targets of the administrator that this node coordinates, and its users' warm-ups

	mu      sync.Mutex
	fetched map[string]int64 // by tenant
}

// FetchedByTenant returns the bytes that all members have fetched for the warm-ups that this node has coordinated.
func (s *Stats) FetchedByTenant() map[string]int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.fetched)
}

func (s *Stats) addFetched(t *Target, bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fetched == nil {
		s.fetched = make(map[string]int64)
	}
	s.fetched[cmp.Or(dataset.Rule{Tenant: t.Tenant}.Owner(), dataset.RootTenant)] += bytes
}

// A Service starts and coordinates warm-ups on one node. It is safe for concurrent use. The caller must start
// [Service.Run].
type Service struct {
	cfg     *Config
	stats   Stats
	targets *table
	tasks   chan func(context.Context) // work that outlives its caller

	userSweeps sweepLimiter
}

// New returns a service and registers its gRPC service.
func New(cfg Config) *Service {
	s := &Service{cfg: &cfg, tasks: make(chan func(context.Context))}
	cfg.stats = &s.stats
	s.targets = newTable(&cfg, &s.stats)
	s.stats.Stats = cfg.Pull.Stats()
	return s
}

// Stats returns the node's counters.
func (s *Service) Stats() *Stats { return &s.stats }

// Run does the background work until ctx is done. It coordinates the targets that the ring assigns to this node. It
// also follows each warm-up that was started on this node, and resubmits the warm-up if its coordinator changes.
func (s *Service) Run(ctx context.Context) {
	var group sync.WaitGroup
	defer group.Wait()
	group.Go(func() { s.targets.run(ctx) })
	for {
		select {
		case task := <-s.tasks:
			group.Go(func() { task(ctx) })
		case <-ctx.Done():
			return
		}
	}
}
