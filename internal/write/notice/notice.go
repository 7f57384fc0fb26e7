// Package notice tells the mounts on all nodes that a directory was removed, or that its files changed.
//
// Without these notices, a writable mount would have to ask the origin about every directory in every path. Instead,
// each bucket has a counter, called its generation, that changes whenever a directory is removed. Three members, chosen
// by the ring, each keep a copy of the counter. A node increments all three copies before rmdir or rename returns. A
// lookup reads the first copy to detect removals. Each directory has a generation too, which changes with its files.
// See "Lookups" in docs/design/writes.md.
//
// Read-only mounts follow a log of the names that have changed; see feed.go and docs/design/metadata.md.
//
// The mounts of a job also share the result of one [objstore.Probe] through this package.
package notice

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/write/notice/noticepb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// holderCount members learn of a removal, because nodes may disagree about which is the first.
	holderCount = 3
	// advanceTimeout covers a TLS handshake with a retransmitted SYN.
	advanceTimeout = 2 * time.Second
	// readTimeout is about what a lookup at the origin takes, which is the alternative.
	readTimeout = 200 * time.Millisecond
	// joinTimeout ends the wait for Config.Joined if the node fails before it has tried to join.
	joinTimeout = 30 * time.Second
	// generationSlots bounds the counters. Buckets or directories that share one only cause each other extra lookups.
	generationSlots = 4096
)

// Config configures a [Service]. All fields are required.
type Config struct {
	Endpoint *rpc.Endpoint
	Table    func() *ring.Table
	Joined   <-chan struct{} // closed when the node has tried to join the cluster
	// Available reports whether a member is expected to respond.
	Available func(id string) bool
}

// A Service holds this node's generation counters, and gives its mounts access to those on other members. It is safe
// for concurrent use.
type Service struct {
	cfg     Config
	started time.Time
	feeds   [feedCount]*feed
	busy    busyDirs
}

// New returns a Service and registers its RPC methods with cfg.Endpoint.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, started: time.Now()}
	s.busy.dirs, _ = simplelru.NewLRU[uint64, *recentNames](maxBusyDirs, nil) // fails only for a size below 1
	for i := range s.feeds {
		s.feeds[i] = newFeed(s, uint32(i))
	}
	holder := &server{feeds: s.feeds}
	for i := range generationSlots {
		holder.buckets[i].Store(rand.Uint64()) // so that no other process repeats a generation
		holder.dirs[i].Store(rand.Uint64())
	}
	noticepb.RegisterNoticesServer(cfg.Endpoint, holder)
	return s
}

// A Bucket implements writable.Cluster for the mounts of one bucket. It is safe for concurrent use.
type Bucket struct {
	service *Service
	key     ring.Key
}

// Bucket returns the handle with which the mounts of b read and advance its generation.
func (s *Service) Bucket(b objstore.Bucket) Bucket {
	return Bucket{s, ring.KeyOfName(objstore.Endpoint(b.Origin), b.Name)}
}

// Generation returns the bucket's current generation, or 0 if the first member that holds it does not respond.
func (b Bucket) Generation(ctx context.Context) uint64 {
	return counter{Service: b.service, key: b.key}.read(ctx)
}

// Advance increments the bucket's generation on each member that holds it. It ignores members that do not respond.
func (b Bucket) Advance(ctx context.Context) {
	// Mounts resume before the node joins the cluster. Until then, the node would consider itself the only holder.
	_ = backoff.SleepOrWake(ctx, joinTimeout-time.Since(b.service.started), b.service.cfg.Joined)
	for _, done := range (counter{Service: b.service, key: b.key}).increment(ctx) {
		<-done
	}
}

// DirGeneration is like [Bucket.Generation] for the files of one directory.
func (b Bucket) DirGeneration(ctx context.Context, dir string) uint64 {
	return b.dir(dir).read(ctx)
}

// AdvanceDir increments the generation of a directory. Every save calls it, so a sick node must not delay it much. It
// waits only for the member that readers ask, no longer than they do, and not at all once that member has failed.
func (b Bucket) AdvanceDir(ctx context.Context, dir string) {
	c := b.dir(dir)
	calls := c.increment(ctx)
	if c.cfg.Available(c.holders()[0]) {
		_ = backoff.SleepOrWake(ctx, readTimeout, calls[0])
	}
}

func (b Bucket) dir(dir string) counter {
	return counter{Service: b.service, key: ring.KeyOfName(strconv.FormatUint(uint64(b.key), 16), dir), ofDir: true}
}

func (s *Service) client(member string) noticepb.NoticesClient {
	return noticepb.NewNoticesClient(s.cfg.Endpoint.Conn(member))
}

// A counter is the generation of a bucket or a directory.
type counter struct {
	*Service
	key   ring.Key
	ofDir bool
}

// holders returns the IDs of at least one member.
func (c counter) holders() (ids []string) {
	members := c.cfg.Table().Candidates(c.key, nil)
	for _, m := range members[:min(len(members), holderCount)] {
		ids = append(ids, m.ID)
	}
	if len(ids) == 0 {
		return []string{c.cfg.Endpoint.Self()}
	}
	return ids
}

// call returns the member's copy of the counter, or 0 if it does not respond in time.
func (c counter) call(ctx context.Context, member string, advance bool, timeout time.Duration) uint64 {
	req := &noticepb.GenerationRequest{Bucket: uint64(c.key), OfDir: c.ofDir, Advance: advance}
	resp, _ := c.client(member).Generation(ctx, req, rpc.Timeout(timeout))
	return resp.GetGeneration()
}

func (c counter) read(ctx context.Context) uint64 {
	first := c.holders()[0]
	if !c.cfg.Available(first) {
		return 0
	}
	return c.call(ctx, first, false, readTimeout)
}

// increment starts a call to each holder, and returns channels that are closed when they end.
func (c counter) increment(ctx context.Context) (calls []chan struct{}) {
	for _, member := range c.holders() {
		done := make(chan struct{})
		calls = append(calls, done)
		go func() {
			defer close(done)
			c.call(ctx, member, true, advanceTimeout)
		}()
	}
	return calls
}

type server struct {
	noticepb.UnimplementedNoticesServer
	buckets, dirs [generationSlots]atomic.Uint64
	probes        probes
	feeds         [feedCount]*feed
}

func (s *server) Generation(_ context.Context, req *noticepb.GenerationRequest) (*noticepb.GenerationResponse, error) {
	slot := &s.buckets[req.Bucket%generationSlots]
	if req.OfDir {
		slot = &s.dirs[req.Bucket%generationSlots]
	}
	if req.Advance {
		slot.Add(1)
	}
	return &noticepb.GenerationResponse{Generation: slot.Load()}, nil
}
