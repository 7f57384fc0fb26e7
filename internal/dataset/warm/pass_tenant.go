package warm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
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
	retries  int // consecutive failed passes
	byZone   map[string]*zoneHistory
}

// A tenantPass is one pass over a tenant's target. It lists the objects if a listing is due, and verifies each zone. It
// then reserves space in the zones that can hold the target, and loads the data that is missing there. The zones share
// only the listing and the tenant's limit.
type tenantPass struct {
	pass
	*history
	table  *table
	entry  *entry
	passes []*zonePass // one for each zone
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
	p.splitByZone()
	// A repair needs a new listing, because an overwrite also removes data from the cache.
	repairs := func(z *zonePass) bool { return z.status.Phase == PhaseDataLost && !z.postponed }
	changed := false
	previous := p.listing
	if previous == nil || !time.Now().Before(p.listDue) || slices.ContainsFunc(p.passes, repairs) {
		if err := p.refresh(ctx); err != nil {
			return err
		}
		changed = !p.listing.equal(previous)
	}
	if changed && previous != nil {
		if err := p.evictDeleted(ctx, previous); err != nil {
			p.cfg.Logger.Warn("deleted files may stay reserved", "target", p.target.Name, "error", err)
		}
	}
	if err := p.checkAnyZoneAllowed(); err != nil {
		return err
	}
	p.inEachZone(func(z *zonePass) {
		z.objects = p.listing
		z.datasets = []evict.Dataset{p.dir}
		z.fail(z.examine(ctx, changed, len(p.passes) > 1))
	})
	if err := p.reserve(ctx); err != nil {
		return err
	}
	p.inEachZone(func(z *zonePass) { z.fail(z.repair(ctx)) })
	for _, z := range p.passes {
		p.verifyTime = max(p.verifyTime, z.verifyTime)
	}
	p.status = p.combine()
	if p.status.Error != "" {
		return phaseError{p.status.Phase, errors.New(p.status.Error)}
	}
	return nil
}

// inEachZone runs a step in all zones at once, and publishes their combined progress.
func (p *tenantPass) inEachZone(step func(*zonePass)) {
	var mu sync.Mutex // guards zoneHistory.latest
	var group sync.WaitGroup
	for _, z := range p.passes {
		z.publish = func(status *Status) {
			mu.Lock()
			defer mu.Unlock()
			z.latest = proto.CloneOf(status)
			p.publish(p.combine())
		}
		group.Go(func() {
			step(z)
			mu.Lock()
			defer mu.Unlock()
			z.latest = proto.CloneOf(z.status)
		})
	}
	group.Wait()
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
	p.byZone = nil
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
	err = r.scan(ctx, src.Bucket, objstore.ListRequest{Prefix: src.Prefix}, dataBelow(src.Prefix), proceed)
	r.dirs = []evict.Dataset{dir}
	r.reportLinks()
	switch {
	case !proceed():
		return failure
	case err != nil:
		return err
	case r.objects.len() == 0:
		err = objstore.CheckNoLink(ctx, r.metadata, r.query(src.Bucket), src.Prefix)
		return phaseError{PhaseNotFound, cmp.Or(err, fmt.Errorf("no objects under %s", dataset.URI(dir)))}
	}
	p.dir = dir
	p.listing = &r.objects
	p.listedAt = time.Now()
	p.status.Objects = int64(r.objects.len())
	p.status.Bytes = r.objects.bytes
	return nil
}

// checkAnyZoneAllowed fails unless the tenant's limit allows some zone. It precedes the verification, whose
// memory grows with the sizes that the tenant's origin reports.
func (p *tenantPass) checkAnyZoneAllowed() error {
	phase, message := PhaseNoNodes, "no selected node is a member of the cluster"
	for _, z := range p.passes {
		err := p.registry.CheckLimit(p.reservationIn([]string{z.zone}))
		if err == nil {
			return nil
		}
		phase = PhaseLimitExceeded
		message = err.Error()
	}
	p.registry.Unreserve(p.target.Name)
	return p.discard(phase, message)
}

// reserve reserves the target in as many zones as the tenant's limit allows, and refuses the other zones. A zone that
// can no longer hold all copies stays reserved while it has any data, so that losing a node does not unpin the rest.
func (p *tenantPass) reserve(ctx context.Context) error {
	slices.SortStableFunc(p.passes, compareZones)
	var zones []string
	for _, z := range p.passes {
		if z.refusal != nil && (!z.reserved || z.status.CachedBytes == 0) {
			continue
		}
		if err := p.registry.CheckLimit(p.reservationIn(append(zones, z.zone))); err != nil {
			z.refusal = phaseError{PhaseLimitExceeded, err}
			continue
		}
		zones = append(zones, z.zone)
	}
	if ctx.Err() != nil { // the verification is incomplete, and the reservation may be a successor's
		return ctx.Err()
	}
	if len(zones) == 0 {
		p.registry.Unreserve(p.target.Name)
		return nil
	}
	return p.requestReservation(ctx, p.reservationIn(zones))
}

// reservationIn returns the reservation for the listing in some zones.
func (p *tenantPass) reservationIn(zones []string) dataset.Rule {
	var copies int64
	t := p.target
	for _, zone := range zones {
		copies += p.copiesIn(zone)
	}
	res := dataset.Rule{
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
		if len(t.Nodes) > 0 { // the chunks' owners keep a copy too
			res.Members = strings.Join(p.selected(), ",")
			covered := slices.DeleteFunc(p.members(), func(m member.Member) bool { return !res.Zones.Contains(m.Zone) })
			copies = min(copies+int64(len(zones)), int64(len(covered)))
		}
	}
	if t.Pin {
		res.Rank = dataset.Pinned
	}
	p.measure(&res, p.listing, copies)
	return res
}

// measure sets the size and the files of a reservation for some copies of a listing.
func (p *inventory) measure(res *dataset.Rule, listing *objectList, copies int64) {
	for _, obj := range listing.all() {
		res.Bytes = p.addCopies(res.Bytes, obj, copies)
	}
	if objstore.TraitsOf(chunk.Scheme(res.Dataset.Origin)).Commits {
		res.Files = evict.NewFileSet(listing.len(), listing.all())
	}
}

// requestReservation sends res to the tenant's coordinator, which also knows of concurrent reservations.
func (t *table) requestReservation(ctx context.Context, res dataset.Rule, ttl time.Duration) (refusal string, _ error) {
	req := &warmpb.ReserveRequest{Reservation: dataset.EncodeRule(res), Ttl: durationpb.New(ttl)}
	resp, err := t.client(res.Account()).Reserve(ctx, req, rpc.Timeout(targetTimeout))
	return resp.GetRefusal(), err
}

// requestReservation makes res the target's reservation, or discards the listing if it is refused.
func (p *tenantPass) requestReservation(ctx context.Context, res dataset.Rule) error {
	refusal, err := p.table.requestReservation(ctx, res, time.Until(p.expiry()))
	if err != nil && !slices.Contains(p.registry.Reservations(), res) {
		return phaseError{PhaseNoNodes, fmt.Errorf("reserve space: %w", err)}
	}
	if refusal != "" {
		return p.discard(PhaseLimitExceeded, refusal)
	}
	return nil
}

// discard frees the listing of a target that has no reservation for its copies, and returns the failure.
func (p *tenantPass) discard(phase, message string) error {
	p.listing = nil
	p.byZone = nil
	p.status = &Status{Objects: p.status.Objects, Bytes: p.status.Bytes}
	return phaseError{phase, errors.New(message)}
}

func errorFor(m *Missing) error {
	if m.Reason == reasonLink {
		return phaseError{PhaseFailed, errors.New(m.Detail)}
	}
	text := m.Uri
	if m.Node != "" {
		text += " on node " + m.Node
	}
	return phaseError{phaseOf(pull.Reason(m.Reason)), fmt.Errorf("%s: %s", text, cmp.Or(m.Detail, m.Reason))}
}
