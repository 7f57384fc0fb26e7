package warm

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/peer/ring"
)

const (
	jobReplicas  = 3
	maxJobs      = 512 // per member; ended jobs take at most half
	jobRetention = 24 * time.Hour
	jobTimeout   = 5 * time.Second // of one request to a replica

	// syncInterval is the period at which a coordinator sends its job to the other replicas. A
	// replica that receives nothing for staleAfter sends its own record to the current coordinator.
	syncInterval = time.Second
	staleAfter   = 6 * syncInterval
)

// A jobTable stores this member's job replicas and runs the jobs that it coordinates.
type jobTable struct {
	cfg   *Config
	stats *Stats
	lists *listStore
	wake  chan struct{}

	mu      sync.Mutex
	entries map[string]*jobEntry
}

type jobEntry struct {
	job         Job
	updated     time.Time
	releaseList func()             // set while the job is running
	cancel      context.CancelFunc // set while this member coordinates the job
	unsynced    bool               // the other replicas lack a local update
	syncing     bool
}

func newJobTable(cfg *Config, stats *Stats) *jobTable {
	t := &jobTable{
		cfg:     cfg,
		stats:   stats,
		lists:   newListStore(cfg),
		wake:    make(chan struct{}, 1),
		entries: make(map[string]*jobEntry),
	}
	warmpb.RegisterJobsServer(cfg.Endpoint, jobServer{table: t})
	return t
}

// replicas returns the members that store a job, starting with its coordinator.
func (t *jobTable) replicas(id string) []string {
	if ids := dataset.Holders(
		t.cfg.Policy.Layout.Ring.Current(),
		ring.KeyOfName("job", id),
		jobReplicas,
		dataset.Alive,
	); len(
		ids,
	) > 0 {
		return ids
	}
	return []string{t.cfg.Policy.Self}
}

func (t *jobTable) get(id string) Job {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.entries[id]; e != nil {
		return e.job
	}
	return Job{}
}

// summaries returns all records without their large fields.
func (t *jobTable) summaries() (jobs []Job) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range t.entries {
		job := e.job
		job.Missing = nil
		job.Progress.Nodes = nil
		jobs = append(jobs, job)
	}
	return jobs
}

// put merges job with the stored record. submit distinguishes a user's request from replication.
func (t *jobTable) put(job Job, list []byte, submit bool) (merged Job, joined bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.entries[job.ID]
	if e == nil {
		if len(t.entries) >= maxJobs {
			return Job{}, false, fmt.Errorf("the limit of %d jobs is reached", maxJobs)
		}
		e = &jobEntry{}
		t.entries[job.ID] = e
	}
	merged = mergeJobs(job, e.job)
	if submit {
		merged, joined = joinJob(e.job, job)
		e.unsynced = true
		select {
		case t.wake <- struct{}{}:
		default:
		}
	}
	if merged.State == Running && e.releaseList == nil {
		e.releaseList = t.lists.share(merged.Spec.ListSum, list)
	}
	e.set(merged)
	return merged, joined, nil
}

// set replaces the record, and stops the local run if that run has ended or been superseded.
func (e *jobEntry) set(job Job) {
	if e.cancel != nil && (job.State.Ended() || job.Started != e.job.Started) {
		e.cancel()
	}
	if e.releaseList != nil && job.State.Ended() {
		e.releaseList()
		e.releaseList = nil
	}
	e.job = job
	e.updated = time.Now()
}

func (t *jobTable) run(ctx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ticker := time.NewTicker(syncInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-t.wake:
		case <-ctx.Done():
			return
		}
		t.mu.Lock()
		t.prune()
		for id, e := range t.entries {
			job := e.job
			if job.State == Running && e.cancel == nil && t.replicas(id)[0] == t.cfg.Policy.Self {
				ctx, cancel := context.WithCancel(ctx)
				e.cancel = cancel
				tasks.Go(func() { t.coordinate(ctx, e, job) })
			}
			if !e.syncing && (e.unsynced || job.State == Running && time.Since(e.updated) > staleAfter) {
				e.syncing, e.unsynced = true, false
				tasks.Go(func() { t.sync(ctx, e, job) })
			}
		}
		t.mu.Unlock()
	}
}

// prune removes old jobs. The caller holds t.mu.
func (t *jobTable) prune() {
	var ended []*Job
	for _, e := range t.entries {
		if e.job.State.Ended() {
			ended = append(ended, &e.job)
		}
	}
	slices.SortFunc(ended, func(a, b *Job) int { return cmp.Compare(b.Ended, a.Ended) })
	for i, job := range ended {
		if i >= maxJobs/2 || time.Since(time.Unix(0, job.Ended)) > jobRetention {
			delete(t.entries, job.ID)
		}
	}
}

// coordinate runs a job until it ends or ctx is done.
func (t *jobTable) coordinate(ctx context.Context, e *jobEntry, job Job) {
	t.stats.RunningJobs.Add(1)
	defer t.stats.RunningJobs.Add(-1)
	name := memberNames(t.cfg.Members()).of(t.cfg.Policy.Self)
	update := func(change func(*Job)) {
		t.mu.Lock()
		defer t.mu.Unlock()
		if next := e.job; ctx.Err() == nil {
			change(&next)
			next.Coordinator, next.Seq = name, next.Seq+1
			if next.State.Ended() {
				next.Ended = time.Now().UnixNano()
			}
			e.set(next)
			e.unsynced = true
		}
	}
	t.cfg.Logger.Info("warm-up started", "job", job.ID, "sources", job.Spec.Sources)
	if err := runJob(ctx, t.cfg, job, t.lists.get(job.Spec.ListSum), update); err != nil {
		update(func(j *Job) {
			j.State = Failed
			j.Error = err.Error()
		})
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cfg.Logger.Info("warm-up stopped", "job", job.ID, "state", e.job.State, "error", e.job.Error)
	e.cancel()
	e.cancel = nil
}

// sync exchanges a job with the other replicas. It stops the local run once a new coordinator has
// accepted the job.
func (t *jobTable) sync(ctx context.Context, e *jobEntry, job Job) {
	self := t.cfg.Policy.Self
	replicas := t.replicas(job.ID)
	others := slices.DeleteFunc(slices.Clone(replicas), func(id string) bool { return id == self })
	responses, failures := replicateJob(ctx, t.cfg.Endpoint, others, job)
	t.mu.Lock()
	defer t.mu.Unlock()
	e.syncing = false
	e.unsynced = e.unsynced || len(failures) > 0
	for id, merged := range responses {
		// A later run must arrive through jobServer.Put, which also obtains its list.
		if merged.State.Ended() || e.job.State == Running {
			e.set(mergeJobs(e.job, merged))
		}
		if id == replicas[0] && e.cancel != nil {
			e.cancel()
		}
	}
}
