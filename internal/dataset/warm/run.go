package warm

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
)

const (
	// Extra copies without a pin count as owned for this long after the job. Full copies serve a job
	// that is about to start, whereas replicas protect one that runs.
	fullCopyTTL = 30 * time.Minute
	replicaTTL  = 24 * time.Hour
)

// loadSchedule paces the rounds of jobs and targets. Its delays add up to 22 s, which outlasts failure
// detection.
var loadSchedule = pull.Schedule{Rounds: 5, FirstDelay: 2 * time.Second, MaxDelay: 8 * time.Second}

// A jobRun is the coordinator's state for one job.
type jobRun struct {
	*plan
	registry   *dataset.Registry
	update     func(func(*Job)) // modifies the job record
	progress   *tracker
	unresolved []Missing
}

// runJob executes a job and records its result through update, unless it returns an error.
func runJob(ctx context.Context, cfg *Config, job Job, list []byte, update func(func(*Job))) (err error) {
	r := &jobRun{registry: cfg.Policy.Registry, update: update}
	group := cfg.Budget.Open(budget.Admin)
	defer group.Close()
	onMissing := func(m Missing) { r.unresolved = append(r.unresolved, m) }
	r.plan, err = resolvePlan(ctx, cfg, group, job.Spec, list, onMissing)
	if err != nil {
		return err
	}
	failed, err := r.execute(ctx, job.ID)
	if err != nil {
		return err
	}
	missing := r.unresolved
	for _, o := range failed {
		missing = append(missing, r.describe(o)...)
	}
	slices.SortFunc(missing, compareMissing)
	// A request that joins the job may extend the pin at any time before the job ends.
	for ended := false; !ended && ctx.Err() == nil; {
		if err := r.retain(ctx, true); err != nil {
			return err
		}
		update(func(j *Job) {
			ended = j.Spec.Pin == r.spec.Pin
			if !ended {
				r.spec.Pin = j.Spec.Pin
				return
			}
			j.State = Done
			j.Progress = r.progress.snapshot()
			j.PinnedUntil = r.pinnedUntil()
			for _, m := range missing {
				j.State = Partial
				j.addMissing(m)
			}
		})
	}
	return nil
}

// execute protects the datasets from eviction, loads them and returns the parts that are missing.
func (r *jobRun) execute(ctx context.Context, id string) ([]outcome, error) {
	a, err := r.assign()
	if err != nil {
		return nil, err
	}
	if err := r.checkSpace(ctx, a); err != nil {
		return nil, err
	}
	if err := r.retain(ctx, false); err != nil {
		return nil, err
	}
	var claims []dataset.Rule
	for _, ds := range r.datasets {
		claims = append(claims,
			dataset.Rule{Dataset: ds, Policy: evict.Epoch, Job: id, Snapshot: r.spec.Snapshot})
	}
	defer r.registry.Claim(ctx, claims...)()
	defer backoff.Every(ctx, fullCopyTTL/4, func(ctx context.Context) {
		_ = r.replicate(ctx) // extending existing rules cannot fail
	})()
	r.progress = &tracker{objects: r.objects.len(), unresolved: len(r.unresolved)}
	r.progress.reset(a, r.names, nil, nil)
	publish := func(context.Context) { r.update(func(j *Job) { j.Progress = r.progress.snapshot() }) }
	publish(ctx)
	defer backoff.Every(ctx, progressInterval, publish)()
	return r.rounds(ctx, a)
}

func (r *jobRun) checkSpace(ctx context.Context, a assignment) error {
	if r.spec.Force {
		return nil
	}
	short, err := r.shortfalls(ctx, a)
	if err != nil || len(short) == 0 {
		return err
	}
	return fmt.Errorf("%w: select less or use --force", shortfallError(short))
}

// retain creates or extends the job's pins and replication rules. Manifests are attached only at
// the end, so that an earlier manifest stays in use until the new versions are cached.
func (r *jobRun) retain(ctx context.Context, withManifests bool) error {
	if r.spec.Pin > 0 {
		pins, capacity := r.pins()
		if withManifests {
			if err := r.attachManifests(ctx, pins); err != nil {
				return err
			}
		}
		if err := r.registry.Pin(ctx, pins, r.spec.Pin, capacity); err != nil {
			return err
		}
	}
	return r.replicate(ctx)
}

func (r *jobRun) replicate(ctx context.Context) error {
	rule := dataset.Rule{Replicas: r.spec.replicas()}
	ttl := replicaTTL
	if r.spec.EveryNode {
		rule.Replicas, ttl = dataset.EveryMember, fullCopyTTL
		if len(r.spec.Nodes) > 0 {
			rule.Members = strings.Join(r.selected(), ",")
			if rule.Members == "" {
				return nil // all selected members have left
			}
		}
	}
	if rule.Replicas == 1 {
		return nil
	}
	var rules []dataset.Rule
	for _, rule.Dataset = range r.datasets {
		rules = append(rules, rule)
	}
	return r.registry.Replicate(ctx, rules, max(ttl, r.spec.Pin, time.Until(time.Unix(0, r.pinnedUntil()))))
}

// pinnedUntil returns the value of Job.PinnedUntil.
func (r *jobRun) pinnedUntil() (first int64) {
	for _, ds := range r.datasets {
		until, ok := r.registry.PinnedUntil(ds)
		if !ok {
			return 0
		}
		if first == 0 || until.UnixNano() < first {
			first = until.UnixNano()
		}
	}
	return first
}

type location struct {
	member string
	part   part
}

// rounds alternates between fetching and verifying until no missing part is worth a retry.
func (r *jobRun) rounds(ctx context.Context, todo assignment) (missing []outcome, err error) {
	failures := make(map[location]outcome) // of the latest fetch of each part
	err = pull.Reconcile(ctx, loadSchedule, func(round int) (verdict pull.Verdict, err error) {
		if err := r.fetch(ctx, todo, failures); err != nil {
			return verdict, err
		}
		missing, err = r.verify(ctx, failures)
		todo = make(assignment)
		for _, o := range missing {
			// One retry gives eviction the time to make space.
			if o.reason.Permanent() || o.reason == pull.NoSpace && round > 0 {
				continue
			}
			todo.add(o.member, o.part, 0)
			verdict = max(verdict, pull.Repeat)
			_, failed := failures[location{o.member, o.part}]
			if o.reason == pull.NodeLost || failed && o.reason != pull.NoSpace {
				verdict = pull.RetryLater
			}
		}
		return verdict, err
	})
	return missing, err
}

func (r *jobRun) fetch(ctx context.Context, todo assignment, failures map[location]outcome) error {
	req := pull.Request{Op: pull.Fetch, Parallel: r.spec.Parallel, BytesPerSecond: r.spec.OriginRate}
	// With EveryNode, all members request the same bytes, which leave the origin once.
	if req.BytesPerSecond > 0 && !r.spec.EveryNode {
		req.BytesPerSecond = max(1, req.BytesPerSecond/int64(max(1, len(todo))))
	}
	r.progress.setChecking(false)
	d := dispatcher{plan: r.plan, request: req, onBytes: r.progress.addBytes, onPart: func(o outcome) {
		r.progress.addPart(o)
		if at := (location{o.member, o.part}); o.reason == "" {
			delete(failures, at)
		} else {
			failures[at] = o
		}
	}}
	return d.run(ctx, todo)
}

// verify checks all parts against the current ring and returns the missing ones, in order.
func (r *jobRun) verify(ctx context.Context, failures map[location]outcome) (missing []outcome, err error) {
	a, err := r.assign()
	if err != nil {
		return nil, err
	}
	r.progress.setChecking(true)
	cached := make(map[string]int64)
	d := dispatcher{plan: r.plan, request: pull.Request{Op: pull.Check}}
	d.onBytes = func(member string, n, _ int64) { cached[member] += n }
	d.onPart = func(o outcome) {
		if cause, ok := failures[location{o.member, o.part}]; ok && o.reason == pull.NotCached {
			o.reason, o.detail = cause.reason, cause.detail
		}
		if o.reason != "" {
			missing = append(missing, o)
		}
	}
	if err := d.run(ctx, a); err != nil {
		return nil, err
	}
	slices.SortFunc(missing, func(a, b outcome) int {
		return cmp.Or(cmp.Compare(a.part.object, b.part.object), cmp.Compare(a.part.chunk, b.part.chunk))
	})
	r.progress.reset(a, r.names, cached, missing)
	return missing, nil
}
