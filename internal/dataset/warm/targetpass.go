package warm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// reservationGrace is how long a reservation outlasts a missed refresh. It covers an overnight
	// outage of the client or the origin.
	reservationGrace = 12 * time.Hour
	// renewalPeriod bounds how often listings renew an unchanged reservation, because every member
	// receives and saves a renewal. It can shorten reservationGrace by as much.
	renewalPeriod = time.Hour

	// The delay after a failed pass doubles between these bounds.
	minRetryDelay = 5 * time.Second
	maxRetryDelay = 5 * time.Minute

	// restartWait is the longest that a repair waits for unavailable members, which usually return
	// with their data. Without it, a rolling upgrade would download every target again.
	restartWait = 5 * time.Minute

	// verifyPause is the minimum ratio of idle time to verification time, which bounds the load that
	// a large target causes.
	verifyPause = 10
)

// targetProgress is the state that one pass leaves for the next.
type targetProgress struct {
	dir      evict.Dataset
	objects  *objectList // nil without a usable listing
	listed   time.Time   // when objects was complete
	listDue  time.Time
	lost     time.Time // start of PhaseDataLost
	failures int       // consecutive failed passes
	absent   absences  // the restarting members whose copies the latest verification lacked
}

// A pass lists a target if that is due, reserves its space, verifies it and loads what is missing.
// It keeps no state for each missing copy, because the tenant controls their number.
type pass struct {
	*targetProgress
	table  *targetTable
	entry  *targetEntry
	target Target
	status TargetStatus

	plan       *plan
	verifyTime time.Duration // of the latest verification
	missing    bool          // it lacked a copy for another reason than a restart
}

// run sets p.status and returns the earliest and the preferred time for the next pass.
func (p *pass) run(ctx context.Context) (notBefore, due time.Time) {
	err := p.converge(ctx)
	if err != nil {
		p.status.Phase = phaseFor(err)
		p.status.Error = pull.DetailFor(err)
		p.listDue = time.Now().Add(backoff.Exponential(minRetryDelay, maxRetryDelay, p.failures))
		p.failures++
		return p.listDue, p.listDue
	}
	p.status.Error = ""
	p.failures = 0
	due = p.listDue
	if p.status.Phase == PhaseDataLost || p.status.Phase == PhaseRestarting {
		due = time.Now().Add(minRetryDelay)
	}
	return time.Now().Add(verifyPause * p.verifyTime), due
}

func (p *pass) converge(ctx context.Context) error {
	wasLost := p.status.Phase == PhaseDataLost
	postponed := wasLost && time.Since(p.lost) < restartWait &&
		slices.ContainsFunc(p.table.cfg.Members(), func(m member.Member) bool { return m.State != member.Alive })
	// A repair needs a new listing, because an overwrite also removes data from the cache.
	changed := false
	if previous := p.objects; previous == nil || !time.Now().Before(p.listDue) || wasLost && !postponed {
		if err := p.refresh(ctx); err != nil {
			return err
		}
		changed = !p.objects.equal(previous)
	}
	if err := p.reserve(ctx); err != nil {
		return err
	}
	todo, err := p.verify(ctx)
	switch {
	case err != nil, len(todo) == 0:
		return err
	case !p.missing && time.Since(p.absent.oldest()) < restartWait:
		p.status.Phase = PhaseRestarting
		return nil
	case postponed:
		return nil
	case (p.status.Phase == PhaseCached || p.status.Phase == PhaseRestarting) && !changed:
		p.status.Phase = PhaseDataLost
		p.lost = p.absent.oldest()
		return nil // the client sees the loss before the repair starts
	case p.status.Error == "":
		p.status.Phase = PhaseWarming
	}
	p.publish()
	return p.load(ctx, todo)
}

// publish makes p.status visible before the pass ends.
func (p *pass) publish() {
	p.table.mu.Lock()
	defer p.table.mu.Unlock()
	p.entry.status = p.status
}

// access returns the latest credentials, because a pass can outlast a token.
func (p *pass) access() []byte {
	p.table.mu.Lock()
	defer p.table.mu.Unlock()
	return p.entry.target.Access
}

// expiry returns the end of the reservation. Only a listing extends it, so that a tenant cannot
// retain data that it no longer may list, or whose size is unknown.
func (p *pass) expiry() time.Time { return p.listed.Add(p.target.RefreshInterval + reservationGrace) }

// refresh replaces the listing. During an outage, it keeps the previous one.
func (p *pass) refresh(ctx context.Context) error {
	err := p.list(ctx)
	if err == nil {
		p.status.ListError = ""
		p.listDue = p.listed.Add(p.target.RefreshInterval)
		return nil
	}
	if phase := phaseFor(err); phase != PhaseOriginUnavailable && phase != PhaseFailed && ctx.Err() == nil {
		p.table.cfg.Policy.Registry.Unreserve(p.target.Name)
	} else if p.objects != nil && time.Now().Before(p.expiry()) {
		p.status.ListError = pull.DetailFor(err)
		p.listDue = time.Now().Add(min(p.target.RefreshInterval, maxRetryDelay))
		return nil
	}
	p.objects = nil
	p.status = TargetStatus{ListError: pull.DetailFor(err)}
	return err
}

func (p *pass) list(ctx context.Context) error {
	src, err := p.table.cfg.OpenSource(ctx, p.access())
	if err != nil {
		return err
	}
	defer src.Close()
	var failure error
	r := newResolver(p.table.cfg, nil, func(m Missing) { failure = m.err() })
	r.metadata = src.Metadata
	proceed := func() bool {
		if r.objects.len() == maxObjects || !p.table.chargeListing(p.entry, r.objects.memoryBytes()) {
			failure = phaseError{
				PhaseLimitExceeded,
				errors.New("the listing exceeds the memory for datasets on its node"),
			}
		}
		return failure == nil
	}
	dir := evict.Dataset{Origin: src.Bucket.Origin, Bucket: src.Bucket.Name, Prefix: src.Prefix}
	err = r.scan(ctx, src.Bucket, objstore.ListRequest{Prefix: src.Prefix}, func(string) bool { return true }, proceed)
	switch {
	case !proceed():
		return failure
	case err != nil:
		return err
	case r.objects.len() == 0:
		return phaseError{PhaseNotFound, fmt.Errorf("no objects under %s", dataset.URI(dir))}
	}
	p.dir = dir
	p.objects = &r.objects
	p.listed = time.Now()
	p.status.Objects = int64(r.objects.len())
	p.status.Bytes = r.objects.bytes
	return nil
}

// reserve sets p.plan and charges its copies to the tenant.
func (p *pass) reserve(ctx context.Context) error {
	cfg, t := p.table.cfg, p.target
	p.plan = &plan{
		cfg: cfg, layout: cfg.Policy.Layout, objects: p.objects, datasets: []evict.Dataset{p.dir}, access: p.access,
		spec: Spec{Replicas: t.Replicas, EveryNode: t.EveryNode, Nodes: t.Nodes},
	}
	copies := p.plan.spec.replicas()
	res := dataset.Rule{
		Dataset:    p.dir,
		Name:       t.Name,
		Tenant:     t.Tenant,
		Replicas:   copies,
		Period:     p.expiry().Truncate(renewalPeriod).Unix(),
		LimitBytes: t.LimitBytes,
	}
	if t.EveryNode {
		selected := p.plan.selected()
		res.Replicas = dataset.EveryMember
		copies = len(selected)
		if copies == 0 {
			cfg.Policy.Registry.Unreserve(t.Name)
			return p.discard(PhaseNoNodes, "no selected node is a member of the cluster")
		}
		if len(t.Nodes) > 0 { // the chunks' owners keep a copy too
			res.Members = strings.Join(selected, ",")
			copies = min(copies+1, len(cfg.Members()))
		}
	}
	for _, obj := range p.objects.all() {
		res.Bytes = p.plan.addCopies(res.Bytes, obj, int64(copies))
	}
	if t.Pin {
		res.Rank = dataset.Pinned
	}
	if chunk.IsHubOrigin(p.dir.Origin) {
		res.Files = evict.NewFileSet(p.objects.len(), p.objects.all())
	}
	req := &warmpb.ReserveRequest{
		Reservation: dataset.EncodeRule(res),
		Ttl:         durationpb.New(time.Until(p.expiry())),
	}
	resp, err := p.table.client(t.Tenant).Reserve(ctx, req, rpc.Timeout(targetTimeout))
	switch {
	case err != nil && !slices.Contains(cfg.Policy.Registry.Reservations(), res):
		return phaseError{PhaseNoNodes, fmt.Errorf("reserve space: %w", err)}
	case resp.GetRefusal() != "":
		return p.discard(PhaseLimitExceeded, resp.GetRefusal())
	}
	return nil
}

// discard frees the listing of a target that has no reservation, and returns the failure.
func (p *pass) discard(phase Phase, message string) error {
	p.objects = nil
	p.status = TargetStatus{Objects: p.status.Objects, Bytes: p.status.Bytes}
	return phaseError{phase, errors.New(message)}
}

// verify updates the status and returns the shares that are incomplete. If there are none, it sets
// PhaseCached.
func (p *pass) verify(ctx context.Context) (todo assignment, err error) {
	start := time.Now()
	all, err := p.plan.assign()
	if err != nil {
		return nil, phaseError{PhaseNoNodes, err}
	}
	todo = make(assignment)
	cached := make(map[string]int64)
	d := dispatcher{plan: p.plan, request: pull.Request{Op: pull.Check}}
	d.onBytes = func(id string, n, _ int64) { cached[id] = min(cached[id]+n, all[id].bytes) }
	absent := make(absences)
	p.missing = false
	d.onPart = func(o outcome) {
		if o.reason == "" {
			return
		}
		todo[o.member] = all[o.member]
		id := p.plan.restartingHolder(o)
		if id == "" {
			p.missing = true
			return
		}
		absent[id] = cmp.Or(p.absent[id], start)
	}
	if err := d.run(ctx, all); err != nil {
		return nil, err
	}
	p.absent = absent
	s := &p.status
	s.WantedBytes = 0
	s.CachedBytes = 0
	s.Nodes = 0
	s.ZoneBytes = make(map[string]int64)
	s.FullCopies = nil
	for id, share := range all {
		s.WantedBytes += share.bytes
		s.CachedBytes += cached[id]
	}
	for _, m := range p.table.cfg.Members() {
		if cached[m.ID] == 0 {
			continue
		}
		s.Nodes++
		if m.Zone != "" {
			s.ZoneBytes[m.Zone] += cached[m.ID]
		}
		if _, incomplete := todo[m.ID]; p.target.EveryNode && !incomplete {
			s.FullCopies = append(s.FullCopies, m.Name)
		}
	}
	p.verifyTime = time.Since(start)
	if len(todo) == 0 {
		s.Phase = PhaseCached
	}
	return todo, nil
}

// load fetches the incomplete shares until a verification succeeds.
func (p *pass) load(ctx context.Context, todo assignment) error {
	short, err := p.plan.shortfalls(ctx, todo)
	if err != nil {
		return err
	}
	if len(short) > 0 {
		return phaseError{PhaseNoSpace, shortfallError(short)}
	}
	// Members refuse a share until they know the reservation and the current ring.
	err = pull.Reconcile(ctx, loadSchedule, func(int) (_ pull.Verdict, err error) {
		failure := p.fetch(ctx, todo)
		todo, err = p.verify(ctx)
		if err != nil || len(todo) == 0 {
			return pull.Converged, err
		}
		return pull.RetryLater, failure
	})
	if err == nil && len(todo) > 0 {
		return errors.New("the nodes did not retain the data: check their cache policy and space")
	}
	return err
}

// fetch has the members load their shares, and returns the first failure.
func (p *pass) fetch(ctx context.Context, todo assignment) (failure error) {
	d := dispatcher{plan: p.plan, request: pull.Request{Op: pull.Fetch}}
	d.onBytes = func(_ string, _, fetched int64) {
		if s := &p.status; fetched > 0 {
			s.Phase = PhaseWarming
			s.Error = ""
			s.CachedBytes = min(s.CachedBytes+fetched, s.WantedBytes)
			p.publish()
		}
	}
	d.onPart = func(o outcome) {
		if failure == nil && o.reason != "" && o.reason != pull.NotCached {
			failure = p.plan.describe(o)[0].err()
		}
	}
	if err := d.run(ctx, todo); err != nil {
		return err
	}
	return failure
}

func (m Missing) err() error {
	text := m.URI
	if m.Node != "" {
		text += " on node " + m.Node
	}
	return phaseError{phaseOf(m.Reason), fmt.Errorf("%s: %s", text, cmp.Or(m.Detail, string(m.Reason)))}
}
