// Package notice tells the writable mounts on all nodes about two events: a file could not be
// stored, and a directory was removed.
//
// For example, rank 7 ignores a failed close and enters a barrier, and rank 0 on another node then
// deletes the previous checkpoint. Rank 0's mount must refuse. The origin may be what is failing,
// and replication takes longer than a barrier, so each bucket has three arbiters among the members.
// A node tells them about an event before the system call returns, and other nodes ask them.
//
//	rank 7's node           arbiters            rank 0's node
//	      |--- PutFailures --->|                      |
//	close returns              |<--- ListFailures ----| unlink
//
// Failures are also replicated to every member, so any member can become an arbiter. See
// docs/design/writes.md for the rules and for what a partition can defeat.
package notice

import (
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/internal/write/notice/noticepb"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// arbiterCount lets a majority answer while one arbiter is frozen or restarting.
	arbiterCount = 3
	// callTimeout covers a TLS handshake with a retransmitted SYN.
	callTimeout = 2 * time.Second
	// joinTimeout ends the wait for Config.Joined if the node fails before it has tried to join.
	joinTimeout = 30 * time.Second
	// generationSlots bounds the counters. Buckets that share one only cause each other extra lookups.
	generationSlots = 4096
)

// A StateStore keeps small files across restarts. ReadState returns [io/fs.ErrNotExist] for a missing one.
type StateStore interface {
	ReadState(name string, maxBytes int64) ([]byte, error)
	WriteState(name string, data []byte) error
}

// Config configures a [Service]. All fields are required.
type Config struct {
	Endpoint *rpc.Endpoint
	Overlay  *replicated.Overlay
	Table    func() *ring.Table
	Joined   <-chan struct{} // closed when the node has tried to join the cluster
	State    StateStore
	Logger   *slog.Logger
}

// A Service is one member's part in the protocol. It is safe for concurrent use.
type Service struct {
	cfg          Config
	failures     *table
	generations  [generationSlots]atomic.Uint64
	processes    inspector
	joinDeadline time.Time
}

// An inspector examines the processes of this machine. Tests replace it.
type inspector struct {
	ancestors func(thread uint32) []process.Program
	exited    func(process.Program) bool
	uptime    func() time.Duration
}

// New loads the failures that the previous process saved, and registers the RPC service. The
// caller must start Run.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, failures: newTable(cfg), joinDeadline: time.Now().Add(joinTimeout)}
	s.processes = inspector{ancestors: process.Ancestors, exited: process.Program.Exited, uptime: process.Uptime}
	for i := range s.generations {
		s.generations[i].Store(rand.Uint64()) // so that no other process repeats a generation
	}
	noticepb.RegisterNoticesServer(cfg.Endpoint, server{service: s})
	return s
}

// Run replicates and saves the failures until ctx is done.
func (s *Service) Run(ctx context.Context) {
	var group sync.WaitGroup
	group.Go(func() { s.failures.entries.Run(ctx) })
	s.failures.saveChanges(ctx)
	group.Wait()
}

// arbiters returns the IDs of at least one member.
func (s *Service) arbiters(bucket ring.Key) []string {
	var ids []string
	for _, m := range s.cfg.Table().Candidates(bucket, nil) {
		ids = append(ids, m.ID)
	}
	if len(ids) == 0 {
		return []string{s.cfg.Endpoint.Self()}
	}
	return ids[:min(len(ids), arbiterCount)]
}

// awaitArbiters is like arbiters, but first waits for the node to join. Mounts resume earlier, when the
// node would take itself for the only arbiter and miss what happened during its restart.
func (s *Service) awaitArbiters(ctx context.Context, bucket ring.Key) []string {
	select {
	case <-s.cfg.Joined:
	case <-time.After(time.Until(s.joinDeadline)):
	case <-ctx.Done():
	}
	return s.arbiters(bucket)
}

func (s *Service) client(member string) noticepb.NoticesClient {
	return noticepb.NewNoticesClient(s.cfg.Endpoint.Conn(member))
}

// ask calls the members concurrently and returns their responses by ID. It returns when enough
// members have responded, when all calls have ended, or after callTimeout.
func ask[Resp any](
	ctx context.Context, members []string, enough int, call func(ctx context.Context, member string) (Resp, error),
) map[string]Resp {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	responses := make(map[string]Resp)
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, member := range members {
		calls.Go(func() {
			resp, err := call(ctx, member)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			responses[member] = resp
			if len(responses) == enough {
				cancel()
			}
		})
	}
	calls.Wait()
	return responses
}

// publish applies records here, at the arbiters and at the members that made the failures known.
func (s *Service) publish(ctx context.Context, bucket ring.Key, records []*noticepb.Failure, authors []string) error {
	err := s.failures.apply(records)
	members := slices.Concat(s.awaitArbiters(ctx, bucket), authors)
	slices.Sort(members)
	members = slices.Compact(members)
	req := &noticepb.PutFailuresRequest{Failures: records}
	put := func(ctx context.Context, member string) (*noticepb.PutFailuresResponse, error) {
		return s.client(member).PutFailures(ctx, req)
	}
	ask(ctx, members, len(members), put) // replication reaches the others later
	s.failures.save()
	return err
}

// list returns at most a few hundred matching failures, and an estimate of their total number.
// The result includes a failure of the path itself.
func (s *Service) list(ctx context.Context, bucket ring.Key, req *noticepb.ListFailuresRequest) (
	failures []*noticepb.Failure, total int,
) {
	list := func(ctx context.Context, member string) (*noticepb.ListFailuresResponse, error) {
		return s.client(member).ListFailures(ctx, req)
	}
	arbiters := s.awaitArbiters(ctx, bucket)
	responses := ask(ctx, arbiters, len(arbiters)/2+1, list)
	// The local replica may still have failures that were just cleared, except for this member's own.
	author := s.cfg.Endpoint.Self()
	if len(responses) == 0 {
		author = ""
	}
	responses[""] = s.failures.list(req, author)
	seen := make(map[string]bool)
	for _, resp := range responses {
		total = max(total, int(resp.Total))
		for _, f := range resp.Failures {
			if !seen[string(f.Id)] {
				seen[string(f.Id)] = true
				failures = append(failures, f)
			}
		}
	}
	return failures, max(total, len(failures))
}

// A restart is evidence that the job of a failure has been started again.
type restart struct {
	failure  *noticepb.Failure
	replaces []*noticepb.Program // the processes that must have exited
}

// confirm returns the failures whose old jobs have exited. The processes on a member that has left
// count as exited, and those on a member that does not respond count as running.
func (s *Service) confirm(ctx context.Context, restarts []restart) (superseded []*noticepb.Failure) {
	byMember := make(map[string][]restart)
	for _, r := range restarts {
		id := r.failure.Member
		m := s.cfg.Table().Member(id)
		if id == s.cfg.Endpoint.Self() || m != nil && m.State == ring.Alive {
			byMember[id] = append(byMember[id], r)
		} else {
			superseded = append(superseded, r.failure)
		}
	}
	find := func(ctx context.Context, member string) (*noticepb.FindRunningResponse, error) {
		req := new(noticepb.FindRunningRequest)
		for _, r := range byMember[member] {
			req.Groups = append(req.Groups, &noticepb.FindRunningRequest_Group{Programs: r.replaces})
		}
		return s.client(member).FindRunning(ctx, req)
	}
	for member, resp := range ask(ctx, slices.Collect(maps.Keys(byMember)), len(byMember), find) {
		for i, r := range byMember[member] {
			if i < len(resp.Running) && !resp.Running[i] {
				superseded = append(superseded, r.failure)
			}
		}
	}
	return superseded
}

type server struct {
	noticepb.UnimplementedNoticesServer
	service *Service
}

func (s server) PutFailures(
	_ context.Context, req *noticepb.PutFailuresRequest,
) (*noticepb.PutFailuresResponse, error) {
	return &noticepb.PutFailuresResponse{}, s.service.failures.apply(req.Failures)
}

func (s server) ListFailures(
	_ context.Context, req *noticepb.ListFailuresRequest,
) (*noticepb.ListFailuresResponse, error) {
	return s.service.failures.list(req, ""), nil
}

func (s server) FindRunning(
	ctx context.Context, req *noticepb.FindRunningRequest,
) (*noticepb.FindRunningResponse, error) {
	resp := new(noticepb.FindRunningResponse)
	isRunning := func(p *noticepb.Program) bool {
		program := process.Program{ID: p.GetId(), Started: time.Duration(p.GetStarted())}
		return !process.Within(func() bool { return s.service.processes.exited(program) })
	}
	for _, group := range req.Groups {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		resp.Running = append(resp.Running, slices.ContainsFunc(group.Programs, isRunning))
	}
	return resp, nil
}

func (s server) Generation(_ context.Context, req *noticepb.GenerationRequest) (*noticepb.GenerationResponse, error) {
	counter := &s.service.generations[req.Bucket%generationSlots]
	if req.Advance {
		counter.Add(1)
	}
	return &noticepb.GenerationResponse{Generation: counter.Load()}, nil
}
