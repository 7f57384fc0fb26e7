package warm

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// Extra copies without a pin count as owned for this long after the pass. Full copies serve a job
	// that is about to start, whereas replicas protect one that runs.
	fullCopyTTL = 30 * time.Minute
	replicaTTL  = 24 * time.Hour

	// maxMissingBytes keeps the result of a pass within the size of a message.
	maxMissingBytes = 6 << 20
)

// An adminPass is the one pass over an administrator's target, or one of the other actions on it.
type adminPass struct{ pass }

// run loads the target and leaves the result in p.status, unless it returns an error.
func (p *adminPass) run(ctx context.Context) error {
	if err := cmp.Or(p.checkNodes(), p.checkZones()); err != nil { // the members may have changed since the request
		return err
	}
	group := p.cfg.Budget.Open(budget.Admin)
	defer group.Close()
	var missing []*Missing
	if err := p.resolve(ctx, group, func(m *Missing) { missing = append(missing, m) }); err != nil {
		return err
	}
	failed, err := p.retainAndLoad(ctx)
	if err != nil {
		return err
	}
	for _, o := range failed {
		missing = append(missing, p.describe(o)...)
	}
	p.conclude(missing)
	p.status.PinnedUntil = protoconv.EncodeTime(p.pinnedUntil())
	return nil
}

// conclude sets the final phase. It counts all missing parts, and lists as many as fit in a message.
func (p *adminPass) conclude(missing []*Missing) {
	slices.SortFunc(missing, func(a, b *Missing) int {
		return cmp.Or(cmp.Compare(a.Uri, b.Uri), cmp.Compare(a.GetChunk(), b.GetChunk()), cmp.Compare(a.Node, b.Node))
	})
	p.status.Phase = PhaseCached
	var bytes, listed int
	for _, m := range missing {
		p.status.Phase = PhasePartial
		p.addMissing(m)
		bytes += proto.Size(m)
		if bytes <= maxMissingBytes {
			listed++
		}
	}
	p.status.Missing = p.status.Missing[:listed]
}

// retainAndLoad protects the datasets from eviction, loads them and returns the parts that are missing.
func (p *adminPass) retainAndLoad(ctx context.Context) ([]outcome, error) {
	all, err := p.assign()
	if err != nil {
		return nil, err
	}
	short, tight, err := p.assessSpace(ctx, all)
	if err != nil {
		return nil, err
	}
	if len(short) > 0 && !p.target.Force {
		return nil, ExplainShortfalls(short)
	}
	// Otherwise a mistyped selection would replace every job's data with a part of itself.
	p.evictsMounted = p.target.Force && fitWithForce(short)
	if err := p.retain(ctx, false); err != nil {
		return nil, err
	}
	var claims []dataset.Rule
	for _, ds := range p.datasets {
		claims = append(claims, dataset.Rule{
			Dataset: ds, Zones: p.zoneSet(p.zones...), Policy: evict.Epoch, Job: p.target.Name, Snapshot: p.snapshot,
		})
	}
	defer p.registry.Claim(ctx, claims...)()
	defer backoff.Every(ctx, fullCopyTTL/4, func(ctx context.Context) {
		_ = p.replicate(ctx) // extending existing rules cannot fail
	})()
	p.track(all)
	p.status.Phase = PhaseWarming
	p.publish(p.status)
	// A sweep scans every cache, so it goes first only if the new files need the space.
	if tight {
		p.releaseDeleted(ctx)
	} else {
		defer p.releaseDeleted(ctx)
	}
	missing, err := p.load(ctx, all)
	if err != nil {
		return nil, err
	}
	return missing, p.retain(ctx, true)
}

// releaseDeleted evicts the deleted files that the target's pins would keep.
func (p *adminPass) releaseDeleted(ctx context.Context) {
	if p.pinFor() <= 0 || ctx.Err() != nil {
		return
	}
	err := p.registry.CatchUp(ctx)
	if err == nil {
		_, err = p.evictDeleted(ctx, p.datasets, p.datasets)
	}
	if err != nil {
		p.cfg.Logger.Warn("deleted files may stay pinned", "target", p.target.Name, "error", err)
	}
}

// retain creates or extends the target's pins and replication rules. Manifests are attached only at
// the end, so that an earlier manifest stays in use until the new versions are cached.
func (p *adminPass) retain(ctx context.Context, withManifests bool) error {
	if p.pinFor() > 0 {
		pins, capacity := p.pins()
		if withManifests {
			if err := p.attachManifests(ctx, pins); err != nil {
				return err
			}
		}
		if err := p.registry.Pin(ctx, pins, p.pinFor(), capacity); err != nil {
			return err
		}
	}
	return p.replicate(ctx)
}

func (p *adminPass) replicate(ctx context.Context) error {
	rule := dataset.Rule{Replicas: p.replicas()}
	ttl := replicaTTL
	if p.target.EveryNode {
		rule.Replicas, ttl = dataset.EveryMember, fullCopyTTL
		if len(p.target.Nodes) > 0 {
			rule.Members = strings.Join(p.selected(), ",")
			if rule.Members == "" {
				return nil // all selected members have left
			}
		}
	}
	if rule.Replicas == 1 {
		return nil
	}
	var rules []dataset.Rule
	for _, rule.Dataset = range p.datasets {
		for _, zone := range p.zones {
			rule.Zones = p.zoneSet(zone)
			rules = append(rules, rule)
		}
	}
	return p.registry.Replicate(ctx, rules, max(ttl, p.pinFor(), time.Until(p.pinnedUntil())))
}

// pinnedUntil returns the time until which all objects are pinned, or the zero time.
func (p *adminPass) pinnedUntil() (first time.Time) {
	for _, ds := range p.datasets {
		for _, zone := range p.zones {
			until, ok := p.registry.PinnedUntil(ds, zone)
			if !ok {
				return time.Time{}
			}
			if first.IsZero() || until.Before(first) {
				first = until
			}
		}
	}
	return first
}
