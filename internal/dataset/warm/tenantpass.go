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

// history is the state that one pass over a tenant's target leaves for the next.
type history struct {
	dir      evict.Dataset
	listing  *objectList // nil if there is no usable one
	listedAt time.Time   // when the listing was complete
	listDue  time.Time
	lost     time.Time // start of PhaseDataLost
	retries  int       // consecutive failed passes
	absent   absences  // the restarting members whose copies the latest verification lacked
}

// A tenantPass lists a target if that is due, reserves its space, verifies it and loads what is missing.
type tenantPass struct {
	pass
	*history
	table *table
	entry *entry
}

// run sets p.status and returns the earliest and the preferred time for the next pass.
func (p *tenantPass) run(ctx context.Context) (notBefore, due time.Time) {
	err := p.converge(ctx)
	if err != nil {
		p.status.Phase = phaseFor(err)
		p.status.Error = pull.DetailFor(err)
		p.listDue = time.Now().Add(backoff.Exponential(minRetryDelay, maxRetryDelay, p.retries))
		p.retries++
		return p.listDue, p.listDue
	}
	p.status.Error = ""
	p.retries = 0
	due = p.listDue
	if p.status.Phase == PhaseDataLost || p.status.Phase == PhaseRestarting {
		due = time.Now().Add(minRetryDelay)
	}
	return time.Now().Add(verifyPause * p.verifyTime), due
}

func (p *tenantPass) converge(ctx context.Context) error {
	wasLost := p.status.Phase == PhaseDataLost
	postponed := wasLost && time.Since(p.lost) < restartWait &&
		slices.ContainsFunc(p.members(), func(m member.Member) bool { return m.State != member.Alive })
	// A repair needs a new listing, because an overwrite also removes data from the cache.
	changed := false
	if previous := p.listing; previous == nil || !time.Now().Before(p.listDue) || wasLost && !postponed {
		if err := p.refresh(ctx); err != nil {
			return err
		}
		changed = !p.listing.equal(previous)
	}
	if err := p.reserve(ctx); err != nil {
		return err
	}
	todo, onlyRestarts, err := p.findMissing(ctx)
	switch {
	case err != nil:
		return err
	case len(todo) == 0:
		p.status.Phase = PhaseCached
		return nil
	case onlyRestarts && time.Since(p.absent.oldest()) < restartWait:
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
	p.publish(p.status)
	return p.repair(ctx, todo)
}

// expiry returns the end of the reservation. Only a listing extends it, so that a tenant cannot
// retain data that it no longer may list, or whose size is unknown.
func (p *tenantPass) expiry() time.Time {
	return p.listedAt.Add(p.target.RefreshInterval.AsDuration() + reservationGrace)
}

// refresh replaces the listing. During an outage, it keeps the previous one.
func (p *tenantPass) refresh(ctx context.Context) error {
	err := p.list(ctx)
	if err == nil {
		p.status.ListError = ""
		p.listDue = p.listedAt.Add(p.target.RefreshInterval.AsDuration())
		return nil
	}
	if phase := phaseFor(err); phase != PhaseOriginUnavailable && phase != PhaseFailed && ctx.Err() == nil {
		p.registry.Unreserve(p.target.Name)
	} else if p.listing != nil && time.Now().Before(p.expiry()) {
		p.status.ListError = pull.DetailFor(err)
		p.listDue = time.Now().Add(min(p.target.RefreshInterval.AsDuration(), maxRetryDelay))
		return nil
	}
	p.listing = nil
	p.status = &Status{ListError: pull.DetailFor(err)}
	return err
}

func (p *tenantPass) list(ctx context.Context) error {
	src, err := p.cfg.OpenSource(ctx, p.access())
	if err != nil {
		return err
	}
	defer src.Close()
	var failure error
	r := newResolver(p.cfg, nil, func(m *Missing) { failure = errorFor(m) })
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
	p.listing = &r.objects
	p.listedAt = time.Now()
	p.status.Objects = int64(r.objects.len())
	p.status.Bytes = r.objects.bytes
	return nil
}

// reserve completes the inventory and charges its copies to the tenant.
func (p *tenantPass) reserve(ctx context.Context) error {
	p.objects = p.listing
	p.datasets = []evict.Dataset{p.dir}
	res, copies := p.reservationIn(p.zones)
	if copies == 0 {
		p.registry.Unreserve(res.Name)
		return p.discard(PhaseNoNodes, "no selected node is a member of the cluster")
	}
	previous, active := p.registry.Reservation(res.Name)
	refusal, err := p.requestReservation(ctx, res, p.expiry())
	if refusal == "" {
		return err
	}
	if active && previous.Zones != res.Zones {
		refusal += p.keepZones(ctx, previous)
	}
	return p.discard(PhaseLimitExceeded, refusal)
}

// keepZones reserves the zones of the previous reservation again, so that a new zone that exceeds the limit does
// not cost the others their data. It returns a clause that says what was kept, or "".
func (p *tenantPass) keepZones(ctx context.Context, previous dataset.Rule) (clause string) {
	res, copies := p.reservationIn(previous.Zones.Names())
	until := p.expiry()
	clause = fmt.Sprintf("; the copies in the zones %q stay reserved", previous.Zones.Names())
	if previous.Zones == dataset.AllZones { // it predates the zones and pays for only one, so it is not renewed
		res = previous
		res.LimitBytes = p.target.LimitBytes
		until = time.Unix(previous.Period, 0).UTC()
		clause = "; each zone now needs its own, and the earlier reservation lasts until " + until.Format(time.RFC3339)
	} else if copies == 0 {
		p.registry.Unreserve(res.Name)
		return ""
	}
	if refusal, err := p.requestReservation(ctx, res, until); refusal != "" || err != nil {
		return ""
	}
	return clause
}

// reservationIn returns the reservation for the listing in some zones, and the number of copies that it pays for.
func (p *tenantPass) reservationIn(zones []string) (res dataset.Rule, copies int64) {
	t := p.target
	for _, zone := range zones {
		copies += p.copiesIn(zone)
	}
	res = dataset.Rule{
		Dataset:    p.dir,
		Name:       t.Name,
		Tenant:     t.Tenant,
		Zones:      p.zoneSet(zones...),
		Replicas:   p.replicas(),
		Period:     p.expiry().Truncate(renewalPeriod).Unix(),
		LimitBytes: t.LimitBytes,
	}
	if t.EveryNode {
		res.Replicas = dataset.EveryMember
		if len(t.Nodes) > 0 && copies > 0 { // the chunks' owners keep a copy too
			res.Members = strings.Join(p.selected(), ",")
			covered := slices.DeleteFunc(p.members(), func(m member.Member) bool { return !res.Zones.Contains(m.Zone) })
			copies = min(copies+int64(len(zones)), int64(len(covered)))
		}
	}
	for _, obj := range p.objects.all() {
		res.Bytes = p.addCopies(res.Bytes, obj, copies)
	}
	if t.Pin {
		res.Rank = dataset.Pinned
	}
	if objstore.TraitsOf(chunk.Scheme(p.dir.Origin)).Commits {
		res.Files = evict.NewFileSet(p.objects.len(), p.objects.all())
	}
	return res, copies
}

// requestReservation sends res to the tenant's coordinator, and returns the reason if that refuses it.
func (p *tenantPass) requestReservation(ctx context.Context, res dataset.Rule, until time.Time) (string, error) {
	req := &warmpb.ReserveRequest{Reservation: dataset.EncodeRule(res), Ttl: durationpb.New(time.Until(until))}
	resp, err := p.table.client(res.Tenant).Reserve(ctx, req, rpc.Timeout(targetTimeout))
	if err != nil && !slices.Contains(p.registry.Reservations(), res) {
		return "", phaseError{PhaseNoNodes, fmt.Errorf("reserve space: %w", err)}
	}
	return resp.GetRefusal(), nil
}

// discard frees the listing of a target whose copies are not all reserved, and returns the failure.
func (p *tenantPass) discard(phase, message string) error {
	p.listing = nil
	p.status = &Status{Objects: p.status.Objects, Bytes: p.status.Bytes}
	return phaseError{phase, errors.New(message)}
}

// findMissing returns the shares that are incomplete, and whether restarts explain all that they lack.
func (p *tenantPass) findMissing(ctx context.Context) (todo assignment, onlyRestarts bool, err error) {
	start := time.Now()
	absent := make(absences)
	onlyRestarts = true
	todo, err = p.verify(ctx, func(o outcome) bool {
		if id := p.restartingHolder(o); id != "" {
			absent[id] = cmp.Or(p.absent[id], start)
		} else {
			onlyRestarts = false
		}
		return true
	})
	p.absent = absent
	return todo, onlyRestarts, err
}

// repair loads the incomplete shares, and fails unless everything is then cached.
func (p *tenantPass) repair(ctx context.Context, todo assignment) error {
	if err := p.checkSpace(ctx, todo); err != nil {
		return err
	}
	missing, err := p.load(ctx, todo)
	if err != nil {
		return err
	}
	if len(missing) == 0 {
		p.status.Phase = PhaseCached
		p.absent = nil
		return nil
	}
	for _, failure := range p.failures { // there is at most one
		return errorFor(p.describe(failure)[0])
	}
	return errors.New("the nodes did not retain the data: check their cache policy and space")
}

func errorFor(m *Missing) error {
	text := m.Uri
	if m.Node != "" {
		text += " on node " + m.Node
	}
	return phaseError{phaseOf(pull.Reason(m.Reason)), fmt.Errorf("%s: %s", text, cmp.Or(m.Detail, m.Reason))}
}
