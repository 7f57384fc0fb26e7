// Package warm loads datasets into the cluster's caches before they are read.
//
// A warm-up is a job. Three members store its record, and the first of them coordinates it: it
// resolves the sources once, assigns each chunk to the members that should store it, has them fetch
// their shares and verifies the result. If the coordinator fails, the next member restarts the job,
// and cached chunks are not fetched again.
//
// Jobs use the nodes' own identity; see docs/design/control-plane.md. A [Target] uses a
// tenant's credentials and is verified repeatedly; see docs/design/controller.md.
package warm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// progressInterval is the period of progress reports at every level.
	progressInterval = 500 * time.Millisecond
	// followTimeout is how long Follow tolerates that no replica has the job. It exceeds the time
	// that the membership takes to detect a failure.
	followTimeout = time.Minute
)

// Config configures a [Service]. All fields but Budget are required.
type Config struct {
	Endpoint *rpc.Endpoint
	Overlay  *replicated.Overlay
	Members  func() []member.Member
	Policy   *dataset.Policy
	Pull     *pull.Service
	Metadata objstore.Metadata
	Logger   *slog.Logger

	// Locate returns the bucket and key that a URI refers to.
	Locate func(config.URI) (objstore.Bucket, string, error)
	// OpenSnapshot opens the snapshot that Spec.Snapshot names.
	OpenSnapshot func(ctx context.Context, location string) (*Snapshot, error)
	OpenSource   SourceOpener
	// SaveManifest stores the objects of a pin, given in any order, for use during origin outages.
	SaveManifest func(context.Context, manifest.Header, iter.Seq[objstore.Info]) (dataset.ManifestRef, error)

	Budget *budget.Budget // charged for targets and for lists of names and objects; nil for no limit
}

// Stats counts the work of one node.
type Stats struct {
	*pull.Stats
	RunningJobs atomic.Int64 // jobs that this node coordinates
}

// A Service is one node's part in warm-ups. It is safe for concurrent use. The caller must start
// [Service.Run].
type Service struct {
	cfg     *Config
	stats   Stats
	jobs    *jobTable
	targets *targetTable
}

// New returns a service and registers its gRPC services.
func New(cfg Config) *Service {
	s := &Service{cfg: &cfg, targets: newTargetTable(&cfg)}
	s.jobs = newJobTable(&cfg, &s.stats)
	s.stats.Stats = cfg.Pull.Stats()
	return s
}

// Stats returns the node's counters.
func (s *Service) Stats() *Stats { return &s.stats }

// Run coordinates the jobs and targets that the ring assigns to this node until ctx is done.
func (s *Service) Run(ctx context.Context) {
	var group sync.WaitGroup
	for _, run := range []func(context.Context){s.jobs.run, s.targets.run} {
		group.Go(func() { run(ctx) })
	}
	group.Wait()
}

// Start submits a warm-up and returns its job. If an identical one is running, Start joins it. An
// invalid spec or placement yields a [*config.Error]. Start also fails if a named member is
// unavailable, the snapshot cannot be opened, the list does not fit in memory or no member accepts
// the job.
func (s *Service) Start(ctx context.Context, spec Spec, list []byte) (job Job, joined bool, err error) {
	if err := spec.Validate(list); err != nil {
		return job, false, err
	}
	if _, err := newPlan(s.cfg, spec); err != nil {
		return job, false, err
	}
	if spec.Snapshot != "" { // bind the job to this snapshot's ID
		snap, err := s.cfg.OpenSnapshot(ctx, spec.Snapshot)
		if err != nil {
			return job, false, err
		}
		spec.Snapshot = snap.Ref
		snap.Close()
	}
	job = Job{ID: spec.ID(), Spec: spec, Started: time.Now().UnixNano(), State: Running}
	if !s.jobs.lists.memory.Fits(spec.ListBytes) {
		return job, false, errListMemory
	}
	defer s.jobs.lists.share(spec.ListSum, list)()
	req := &warmpb.PutRequest{Job: EncodeJob(job), From: s.cfg.Policy.Self, Submit: true}
	for _, id := range s.jobs.replicas(job.ID) {
		var resp *warmpb.PutResponse
		resp, err = callPut(ctx, s.cfg.Endpoint.Conn(id), req)
		if err == nil {
			return DecodeJob(resp.GetJob()), resp.GetJoined(), nil
		}
	}
	return job, false, fmt.Errorf("no member accepted the warm-up: %w", err)
}

// Follow calls report with the job whenever it changes, until the job ends or report fails. It
// returns the error of report or ctx, and also fails if the job is unknown or cannot be read for a
// minute.
func (s *Service) Follow(ctx context.Context, id string, report func(Job) error) error {
	var last Job
	lastSeen := time.Now()
	// Poll quickly at first, so that short jobs return promptly.
	for polls := 0; ; polls++ {
		job, err := s.lookup(ctx, id)
		if err == nil {
			lastSeen = time.Now()
		} else if errors.Is(err, errUnknownJob) && last.ID == "" || time.Since(lastSeen) > followTimeout {
			return err
		}
		if err == nil && compareJobs(job, last) > 0 {
			last = job
			if err := report(job); err != nil || job.State.Ended() {
				return err
			}
		}
		if err := backoff.Sleep(ctx, backoff.Exponential(progressInterval/16, progressInterval, polls)); err != nil {
			return err
		}
	}
}

// Jobs returns the cluster's jobs, newest first, without Missing and per-node progress. It omits a
// job only if none of its replicas responds. Its only error is that of ctx.
func (s *Service) Jobs(ctx context.Context) ([]Job, error) {
	var ids []string
	for _, m := range s.cfg.Members() {
		if m.State == member.Alive {
			ids = append(ids, m.ID)
		}
	}
	responses, failures := rpc.GatherAll[warmpb.ListResponse](ctx, s.cfg.Endpoint, ids, warmpb.Jobs_List_FullMethodName,
		&warmpb.ListRequest{}, rpc.Timeout(jobTimeout))
	if len(failures) >= jobReplicas {
		s.cfg.Logger.Warn("list of warm-ups may be incomplete", "unresponsive_members", len(failures))
	}
	merged := make(map[string]Job)
	for _, resp := range responses {
		for _, job := range protoconv.Slice(resp.GetJobs(), DecodeJob) {
			merged[job.ID] = mergeJobs(job, merged[job.ID])
		}
	}
	return slices.SortedFunc(maps.Values(merged),
		func(a, b Job) int { return cmp.Compare(b.Started, a.Started) }), ctx.Err()
}

// Cancel stops a job and leaves its data cached. It does nothing if the job has ended. It fails if
// the job is unknown, or if none of its replicas stores the cancellation.
func (s *Service) Cancel(ctx context.Context, id string) error {
	job, err := s.lookup(ctx, id)
	if err != nil || job.State.Ended() {
		return err
	}
	job.State = Canceled
	job.Ended = time.Now().UnixNano()
	replicas := s.jobs.replicas(id)
	stored, failures := replicateJob(ctx, s.cfg.Endpoint, replicas, job)
	if len(stored) == 0 {
		return fmt.Errorf("cancel warm-up %s: %w", id, failures[replicas[0]])
	}
	return nil
}

var errUnknownJob = errors.New("no such job; see `shardwell warm --list`")

// lookup returns the job from the first replica that has it.
func (s *Service) lookup(ctx context.Context, id string) (Job, error) {
	failure := errUnknownJob
	for _, replica := range append(s.jobs.replicas(id), s.cfg.Policy.Self) {
		client := warmpb.NewJobsClient(s.cfg.Endpoint.Conn(replica))
		resp, err := client.Get(ctx, &warmpb.GetRequest{Id: id}, rpc.Timeout(jobTimeout))
		if err != nil {
			failure = err
		} else if resp.GetJob() != nil {
			return DecodeJob(resp.GetJob()), nil
		}
	}
	return Job{}, fmt.Errorf("warm-up %q: %w", id, failure)
}
