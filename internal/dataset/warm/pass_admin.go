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
type adminPass struct {
	pass
	notFound []string // URIs that match no object, but may name pins
}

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
	failed, err := p.retainAndLoad(ctx, p, p.pinFor() > 0)
	if err != nil {
		return err
	}
	if err := p.retain(ctx, true); err != nil {
		return err
	}
	for _, o := range failed {
		missing = append(missing, p.describe(o)...)
	}
	p.conclude(missing)
	p.describePins()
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

func (p *adminPass) plan(ctx context.Context, all assignment) (err error) {
	p.status.Shortfalls, err = p.shortfalls(ctx, all)
	if p.target.Force && fitWithForce(p.status.Shortfalls) {
		p.status.Shortfalls = nil
	}
	if err != nil || len(p.status.Shortfalls) > 0 || p.pinFor() == 0 {
		return err
	}
	pins, capacity := p.pins()
	return p.registry.CheckPins(pins, capacity)
}

func (p *adminPass) admit(ctx context.Context, all assignment) (todo assignment, isTight bool, _ error) {
	short, isTight, err := p.assessSpace(ctx, all)
	if err != nil {
		return nil, false, err
	}
	if len(short) > 0 && !p.target.Force {
		return nil, false, ExplainShortfalls(short)
	}
	// Otherwise a mistyped selection would replace every job's data with a part of itself.
	p.evictsMounted = p.target.Force && fitWithForce(short)
	return all, isTight, nil
}

func (p *adminPass) hold(ctx context.Context) (end func(), _ error) {
	if err := p.retain(ctx, false); err != nil {
		return nil, err
	}
	var claims []dataset.Rule
	for _, ds := range p.datasets {
		claims = append(claims, dataset.Rule{
			Dataset: ds, Zones: p.zoneSet(p.zones...), Policy: evict.Epoch, Job: p.target.Name, Snapshot: p.snapshot,
		})
	}
	release := p.registry.Claim(ctx, claims...)
	stop := backoff.Every(ctx, fullCopyTTL/4, func(ctx context.Context) {
		_ = p.replicate(ctx) // extending existing rules cannot fail
	})
	return func() {
		stop()
		release()
	}, nil
}

func (p *adminPass) describePins() { p.status.PinnedUntil = protoconv.EncodeTime(p.pinnedUntil()) }

func (p *adminPass) spare(ctx context.Context) error {
	if err := p.excludePinned(ctx); err != nil {
		return err
	}
	return p.excludeShared(ctx)
}

func (p *adminPass) releaseDeleted(ctx context.Context, datasets, renewed []evict.Dataset) (int64, error) {
	return p.sweepCaches(ctx, datasets, renewed)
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
