package warm

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// loadSchedule paces the rounds of a pass. Its delays add up to 22 s, which outlasts failure detection.
var loadSchedule = pull.Schedule{Rounds: 5, FirstDelay: 2 * time.Second, MaxDelay: 8 * time.Second}

// A pass compares an inventory with what the members have cached, and has them fetch the difference.
type pass struct {
	*inventory
	status  *Status
	publish func(*Status) // makes a copy of the status visible before the pass ends

	evictsMounted bool // see pull.Request.Force

	shares   map[string]*warmpb.Share // by member ID
	failures map[location]outcome     // of the latest fetch of each part
	answered time.Time                // of the latest answer to a survey, or else its start
	// verifyTime is the duration of the latest verification, up to the last answer. Waiting longer for a member that
	// has failed loads nobody, and must not delay the pass that will report the loss.
	verifyTime time.Duration
}

type location struct {
	member string
	part   part
}

// track starts to count the progress of an assignment from zero.
func (p *pass) track(a assignment) {
	p.shares = make(map[string]*warmpb.Share, len(a))
	for id, s := range a {
		p.shares[id] = &warmpb.Share{Node: p.names.of(id), Parts: int64(len(s.parts)), WantedBytes: s.bytes}
	}
	if !p.forTenant() { // a tenant's status is kept for long, so it must stay small
		p.listShares()
	}
	p.status.Objects = int64(p.objects.len())
	p.status.Bytes = p.objects.bytes
	p.status.ZoneWantedBytes = make(map[string]int64)
	for _, zone := range p.zones {
		if p.zoneSet(zone) != dataset.AllZones {
			p.status.ZoneWantedBytes[protoconv.Text(zone)] = p.copiesIn(zone) * p.objects.bytes
		}
	}
	p.sumShares()
}

// listShares puts each member's share in the status.
func (p *pass) listShares() {
	p.status.Shares = slices.SortedFunc(maps.Values(p.shares),
		func(a, b *warmpb.Share) int { return strings.Compare(a.Node, b.Node) })
}

// sumShares updates the totals in the status.
func (p *pass) sumShares() {
	s := p.status
	s.WantedBytes = 0
	s.CachedBytes = 0
	s.FailedParts = 0
	for _, share := range p.shares {
		s.WantedBytes += share.WantedBytes
		s.CachedBytes += share.CachedBytes
		s.FailedParts += share.FailedParts
	}
}

// survey has the members check or evict their shares, and counts the bytes that they find.
func (p *pass) survey(ctx context.Context, op pull.Operation, a assignment, onFailure func(outcome)) error {
	p.track(a)
	defer p.sumShares()
	p.answered = time.Now()
	// A tenant's pass fetches only incomplete shares, so it is the check that counts as a read of the others.
	d := dispatcher{inventory: p.inventory, request: pull.Request{Op: op, Renew: p.forTenant()}}
	d.onBytes = func(id string, cached, _ int64) {
		share := p.shares[id]
		share.CachedBytes = min(share.WantedBytes, share.CachedBytes+cached) // a retry reports some bytes again
		if cached > 0 {
			p.answered = time.Now()
		}
	}
	d.onFailure = func(o outcome) {
		if o.reason != pull.NodeLost {
			p.answered = time.Now()
		}
		p.shares[o.member].FailedParts++
		onFailure(o)
	}
	return d.run(ctx, a)
}

// verify checks all parts against the current ring and updates the status. It returns the missing parts for which
// wanted is true. For a tenant, it returns each whole share that has such a part.
func (p *pass) verify(ctx context.Context, wanted func(outcome) bool) (todo assignment, err error) {
	start := time.Now()
	all, err := p.assign()
	if err != nil {
		return nil, err
	}
	todo = make(assignment)
	err = p.survey(ctx, pull.Check, all, func(o outcome) {
		switch {
		case !wanted(o):
		case p.forTenant():
			todo[o.member] = all[o.member]
		default:
			todo.add(o.member, o.part, 0)
		}
	})
	p.locateCopies()
	p.verifyTime = p.answered.Sub(start)
	return todo, err
}

// locateCopies records in the status which nodes and zones have the verified data.
func (p *pass) locateCopies() {
	s := p.status
	s.Nodes = 0
	s.ZoneBytes = make(map[string]int64)
	s.FullCopies = nil
	for _, m := range p.members() {
		share := p.shares[m.ID]
		if share.GetCachedBytes() == 0 {
			continue
		}
		s.Nodes++
		if len(s.ZoneWantedBytes) > 0 {
			s.ZoneBytes[protoconv.Text(m.Zone)] += share.CachedBytes
		}
		if p.target.EveryNode && share.FailedParts == 0 {
			s.FullCopies = append(s.FullCopies, share.Node)
		}
	}
}

// load alternates between fetching and verifying until no missing part is worth a retry, and returns the missing parts.
// For a tenant, it returns at most one missing part, and stops after a failed fetch, which the next pass retries.
func (p *pass) load(ctx context.Context, todo assignment) (missing []outcome, err error) {
	p.failures = make(map[location]outcome)
	err = pull.Reconcile(ctx, loadSchedule, func(round int) (pull.Verdict, error) {
		mustWait, err := p.fetch(ctx, todo)
		if err != nil {
			return pull.Converged, err
		}
		p.status.Verifying = true
		p.publish(p.status)
		missing = nil
		todo, err = p.verify(ctx, func(o outcome) bool {
			if cause, ok := p.failures[o.location]; ok && o.reason == pull.NotCached {
				o.reason, o.detail = cause.reason, cause.detail
			}
			if p.mayRecord(len(missing)) {
				missing = append(missing, o)
			}
			mustWait = mustWait || o.reason == pull.NodeLost
			// One retry gives eviction the time to make space.
			return !o.reason.Permanent() && (o.reason != pull.NoSpace || round == 0)
		})
		p.status.Verifying = false
		switch {
		case len(todo) == 0, p.forTenant() && len(p.failures) > 0:
			return pull.Converged, err
		case mustWait, p.forTenant():
			return pull.RetryLater, err
		}
		return pull.Repeat, err
	})
	return missing, err
}

// mayRecord reports whether a list of n outcomes may grow. A tenant's pass records only one outcome, because the tenant
// controls the number of parts.
func (p *pass) mayRecord(n int) bool { return n == 0 || !p.forTenant() }

// fetch asks the members to load their shares and records the failures. It reports whether any may be transient.
func (p *pass) fetch(ctx context.Context, todo assignment) (transient bool, err error) {
	req := pull.Request{Op: pull.Fetch, Parallel: int(p.target.Parallel), BytesPerSecond: p.target.OriginRate}
	req.Force = p.evictsMounted
	// The rate limit is for the whole target, so the members that download divide it.
	downloads := len(todo)
	if p.target.EveryNode { // the members of a zone request the same bytes, which leave the origin once
		downloads = len(p.zones)
	}
	if req.BytesPerSecond > 0 {
		req.BytesPerSecond = max(1, req.BytesPerSecond/int64(max(1, downloads)))
	}
	// These parts get another attempt, so their earlier failures no longer count.
	for id, s := range todo {
		p.shares[id].FailedParts = max(0, p.shares[id].FailedParts-int64(len(s.parts)))
		for i := 0; i < len(s.parts) && len(p.failures) > 0; i++ {
			delete(p.failures, location{id, s.parts[i]})
		}
	}
	var published time.Time
	reported := make(map[string]int64) // includes bytes that an earlier verification has counted
	d := dispatcher{inventory: p.inventory, request: req}
	d.onBytes = func(id string, cached, fetched int64) {
		reported[id] += cached
		share := p.shares[id]
		// Adding cached to the share could count bytes twice. Progress is therefore the larger of two lower bounds: the
		// previous count plus the new downloads, and all that the member has reported in this round.
		share.CachedBytes = min(share.WantedBytes, max(share.CachedBytes+fetched, reported[id]))
		if fetched > 0 { // this ends the failure of an earlier pass
			p.status.FetchedBytes += fetched
			p.cfg.stats.addFetched(p.target, fetched)
			p.status.Phase = PhaseWarming
			p.status.Error = ""
		}
		if time.Since(published) >= progressInterval/2 {
			published = time.Now()
			p.sumShares()
			p.publish(p.status)
		}
	}
	d.onFailure = func(o outcome) {
		// A lack of space is left to load, which retries it only once.
		transient = transient || (!o.reason.Permanent() && o.reason != pull.NoSpace)
		if o.reason == pull.NotCached {
			return // a member refuses its share until it knows the current ring and rules
		}
		p.shares[o.member].FailedParts++
		if p.mayRecord(len(p.failures)) {
			p.failures[o.location] = o
		}
	}
	err = d.run(ctx, todo)
	p.sumShares()
	return transient, err
}

// addMissing lists and counts m in the status.
func (p *pass) addMissing(m *Missing) {
	if p.status.MissingCounts == nil {
		p.status.MissingCounts = make(map[string]int64)
	}
	p.status.MissingCounts[m.Reason]++
	m.Uri = printable.String(m.Uri) // keys need not be UTF-8
	p.status.Missing = append(p.status.Missing, m)
}
