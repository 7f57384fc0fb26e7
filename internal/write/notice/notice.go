// Package notice tells the writable mounts on all nodes that a directory was removed.
//
// Without these notices, a mount would have to ask the origin about every directory in every path. Instead, each bucket
// has a counter, called its generation, that changes whenever a directory is removed. Three members, chosen by the
// ring, each keep a copy of the counter. A node increments all three copies before rmdir or rename returns. A lookup
// reads the first copy to detect removals. See "Lookups" in docs/design/writes.md.
package notice

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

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
	// generationSlots bounds the counters. Buckets that share one only cause each other extra lookups.
	generationSlots = 4096
)

// Config configures a [Service]. All fields are required.
type Config struct {
	Endpoint *rpc.Endpoint
	Table    func() *ring.Table
	Joined   <-chan struct{} // closed when the node has tried to join the cluster
}

// A Service holds this node's generation counters, and gives its mounts access to those on other members. It is safe
// for concurrent use.
type Service struct {
	cfg          Config
	joinDeadline time.Time
}

// New returns a Service and registers its RPC methods with cfg.Endpoint.
func New(cfg Config) *Service {
	holder := new(server)
	for i := range holder.generations {
		holder.generations[i].Store(rand.Uint64()) // so that no other process repeats a generation
	}
	noticepb.RegisterNoticesServer(cfg.Endpoint, holder)
	return &Service{cfg: cfg, joinDeadline: time.Now().Add(joinTimeout)}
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

// holders returns the IDs of at least one member.
func (b Bucket) holders() (ids []string) {
	for _, m := range b.service.cfg.Table().Candidates(b.key, nil) {
		ids = append(ids, m.ID)
	}
	if len(ids) == 0 {
		return []string{b.service.cfg.Endpoint.Self()}
	}
	return ids[:min(len(ids), holderCount)]
}

func (b Bucket) client(member string) noticepb.NoticesClient {
	return noticepb.NewNoticesClient(b.service.cfg.Endpoint.Conn(member))
}

// Generation returns the bucket's current generation, or 0 if the first member that holds it does not respond.
func (b Bucket) Generation(ctx context.Context) uint64 {
	req := &noticepb.GenerationRequest{Bucket: uint64(b.key)}
	resp, _ := b.client(b.holders()[0]).Generation(ctx, req, rpc.Timeout(readTimeout))
	return resp.GetGeneration()
}

// Advance increments the bucket's generation on each member that holds it. It ignores members that do not respond.
func (b Bucket) Advance(ctx context.Context) {
	// Mounts resume before the node joins the cluster. Until then, the node would consider itself the only holder.
	_ = backoff.SleepOrWake(ctx, time.Until(b.service.joinDeadline), b.service.cfg.Joined)
	req := &noticepb.GenerationRequest{Bucket: uint64(b.key), Advance: true}
	var calls sync.WaitGroup
	for _, member := range b.holders() {
		calls.Go(func() { _, _ = b.client(member).Generation(ctx, req, rpc.Timeout(advanceTimeout)) })
	}
	calls.Wait()
}

type server struct {
	noticepb.UnimplementedNoticesServer
	generations [generationSlots]atomic.Uint64
}

func (s *server) Generation(_ context.Context, req *noticepb.GenerationRequest) (*noticepb.GenerationResponse, error) {
	counter := &s.generations[req.Bucket%generationSlots]
	if req.Advance {
		counter.Add(1)
	}
	return &noticepb.GenerationResponse{Generation: counter.Load()}, nil
}
