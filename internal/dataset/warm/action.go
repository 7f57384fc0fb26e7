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
	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// An Action is an operation that the administrator performs on a [Target]; see [Service.Apply].
type Action string

// Actions for [Service.Apply].
const (
	// Load caches the target's objects, or joins a running warm-up of an identical target. The warm-up continues if the
	// caller leaves. If its coordinator fails, this node restarts the warm-up.
	Load   Action = "load"
	Attach Action = "attach" // follow the progress of the running target that has the same name
	Cancel Action = "cancel" // stop the running target that has the same name; its data stays cached
	List   Action = "list"   // report the status of each running warm-up; needs no target

	DryRun Action = "plan"  // report the placement and whether it fits
	Check  Action = "check" // verify that the objects are cached
	Unpin  Action = "unpin" // remove pins and replication rules
	Evict  Action = "evict" // unpin, then remove the objects from the zones' caches; see tenants.go

	// PlanEviction reports what Evict would remove. Its sizes omit the chunks that are cached only in part.
	PlanEviction Action = "plan-evict"
)

const (
	// missingPerStatus is the number of missing parts that an action collects before it reports them.
	missingPerStatus = 256

	// maxRingWait is how long an action waits for the ring to include a member that has just joined.
	maxRingWait      = 3 * member.DefaultBatch
	ringPollInterval = 20 * time.Millisecond
)

// Apply performs an action on t and calls report with each status update. If t names no zones or nodes, it applies to
// this node's zone. When Apply returns nil, the last status holds the result, which may show missing objects or a
// failed warm-up.
//
// Apply returns a [*config.Error] if t or its choice of zones and nodes is invalid. It also fails if report fails, ctx
// is done, or no coordinator responds for a minute. Attach and Cancel fail if the target is not running.
func (s *Service) Apply(ctx context.Context, action Action, t *Target, report func(*Status) error) error {
	switch action {
	case List:
		for _, status := range s.Running(ctx) {
			if err := report(status); err != nil {
				return err
			}
		}
		return ctx.Err()
	case Attach, Cancel:
		running, err := s.find(ctx, t.GetName())
		if err != nil {
			return err
		}
		if action == Cancel {
			return s.Release(ctx, running.Name)
		}
		return s.watch(ctx, running, report)
	}
	if err := validateForAdmin(t); err != nil {
		return err
	}
	if err := s.prepare(ctx, action); err != nil {
		return err
	}
	t = proto.CloneOf(t)
	if len(t.Zones) == 0 && len(t.Nodes) == 0 {
		t.Zones = []string{s.cfg.Policy.Layout.Zone}
	}
	p := newInventory(s.cfg, t)
	action = p.startDryRun(action)
	if err := p.checkNodes(); err != nil {
		return err
	}
	if err := p.checkZones(); err != nil && action != Unpin { // a pin can outlast the members of its zone
		return err
	}
	if action == Unpin { // a zone that has lost its owners may still have pins of its own
		p.zones = slices.Compact(slices.Sorted(slices.Values(append(p.zones, t.Zones...))))
	}
	return withTenantMounts(p.tenantMounts(action), report, func(report func(*Status) error) error {
		if action == Load {
			return s.load(ctx, t, report)
		}
		local := adminPass{inventory: p, status: &Status{}}
		return local.apply(ctx, action, report)
	})
}

// prepare brings this node up to date for an action. The ring takes changes of the membership in batches, and without
// the latest batch a warm-up would place data where its owners do not look. A removal must also know every pin.
func (s *Service) prepare(ctx context.Context, action Action) error {
	history := s.cfg.Policy.Layout.Ring
	table := history.Current()
	isMissing := func(m member.Member) bool {
		placed := table.Member(m.ID)
		return m.State == member.Alive && (placed == nil || !dataset.Alive(placed))
	}
	if slices.ContainsFunc(s.cfg.Members(), isMissing) {
		for start := time.Now(); history.Current() == table && time.Since(start) < maxRingWait; {
			if err := backoff.Sleep(ctx, ringPollInterval); err != nil {
				return err
			}
		}
	}
	if action == Unpin || action == Evict || action == PlanEviction {
		return s.cfg.Policy.Registry.CatchUp(ctx)
	}
	return nil
}

// startDryRun returns the action to perform. For [PlanEviction], that is an eviction that changes nothing.
func (p *inventory) startDryRun(action Action) Action {
	if action != PlanEviction {
		return action
	}
	p.dryRun = true
	return Evict
}

// removal returns the operation with which members remove objects, or in a dry run measure them.
func (p *inventory) removal() pull.Operation {
	if p.dryRun {
		return pull.Check
	}
	return pull.Evict
}

// apply performs an action that fetches nothing, and so needs no coordinator.
func (p *adminPass) apply(ctx context.Context, action Action, report func(*Status) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	onMissing := func(m *Missing) {
		if p.dryRun && pull.Reason(m.Reason) == pull.NotCached {
			return
		}
		if pull.Reason(m.Reason) == pull.NotFound && (action == Evict || action == Unpin) {
			p.notFound = append(p.notFound, m.Uri)
			return
		}
		if m.Reason == reasonLink { // the link may have replaced a pinned directory
			p.notFound = append(p.notFound, m.Uri)
		}
		p.addMissing(m)
		if len(p.status.Missing) == missingPerStatus {
			if err := report(&Status{Missing: p.status.Missing}); err != nil {
				cancel(err)
			}
			p.status.Missing = nil
		}
	}
	group := p.cfg.Budget.Open(budget.Admin)
	defer group.Close()
	act := func(onMissing func(*Missing)) error {
		if err := p.resolve(ctx, group, onMissing); err != nil {
			return err
		}
		return p.perform(ctx, p, action, func(o outcome) {
			for _, m := range p.describe(o) {
				onMissing(m)
			}
		})
	}
	var err error
	if p.evictsBothCopies(action) {
		err = p.evictBothCopies(ctx, act, onMissing)
	} else {
		err = act(onMissing)
	}
	if err := cmp.Or(context.Cause(ctx), err); err != nil {
		if p.status.TenantBytes > 0 || len(p.status.Kept) > 0 {
			_ = report(p.status) // the part that has succeeded
		}
		return err
	}
	return report(p.status)
}

// releasePins removes three kinds of pins: those that the same sources created, even if some objects have since been
// deleted; those inside a selected directory; and those that a source names by their URI. If the target has a snapshot,
// it removes only that snapshot's pins. An eviction leaves the pins of the snapshots that it does not name, because the
// cache may have the last copy of their versions.
func (p *adminPass) releasePins(ctx context.Context, action Action) {
	remove := p.choosePins(action)
	for _, pin := range p.existingPins() {
		if slices.Contains(remove[pin.Snapshot], pin.Dataset) {
			p.unpinned = append(p.unpinned, pin.Rule)
		}
	}
	if p.dryRun {
		return
	}
	for _, zone := range p.zones {
		for snapshot, datasets := range remove {
			p.registry.Unpin(ctx, datasets, snapshot, p.zoneSet(zone))
		}
	}
}

// choosePins returns the datasets that releasePins unpins, by snapshot. It notes in the status which pins are removed,
// and which stay although they hold selected data.
func (p *adminPass) choosePins(action Action) map[string][]evict.Dataset {
	pins := p.registry.Pins()
	var pinned []evict.Dataset
	for _, pin := range pins {
		pinned = append(pinned, pin.Dataset)
	}
	remove := map[string][]evict.Dataset{p.snapshot: slices.Clone(p.datasets)}
	isManifest := func(ds evict.Dataset) bool { return ds == objectDataset(p.snapshotManifest) }
	unpinsAllSnapshots := p.snapshot == "" && action == Unpin
	keepsSnapshots := p.snapshot == "" && action == Evict
	keepManifest := false
	for i, stem := range stems(p.objects, pinned) {
		pin := pins[i]
		ds := pin.Dataset
		selected := p.selectsPin(ds, stem, p.notFound)
		sameSnapshot := pin.Snapshot == p.snapshot
		overlaps := stem != "" || slices.ContainsFunc(p.datasets, ds.Contains)
		isRelevant := selected || overlaps
		switch {
		case !p.zoneSet(p.zones...).Overlaps(pin.Zones):
			if isRelevant {
				p.status.OtherPinZones = append(p.status.OtherPinZones, protoconv.Text(pin.Zones.Names()[0]))
			}
		case sameSnapshot && isManifest(ds):
			// The manifest stays pinned for as long as any of the snapshot's data does; see keepManifest.
		case selected && (sameSnapshot || unpinsAllSnapshots):
			remove[pin.Snapshot] = append(remove[pin.Snapshot], ds)
			p.countUnpinned(pin.Rule)
		case keepsSnapshots && pin.Snapshot != "":
			if isRelevant {
				p.status.Kept = addNote(p.status.Kept, noteOn(pin.Rule))
			}
		default: // the pin stays, and the user is told if it holds some of the selected data
			keepManifest = keepManifest || sameSnapshot
			if overlaps {
				p.status.OtherPins = append(p.status.OtherPins, printable.String(dataset.URI(ds)))
			}
		}
	}
	if keepManifest {
		remove[p.snapshot] = slices.DeleteFunc(remove[p.snapshot], isManifest)
	}
	p.status.OtherPins = slices.Compact(p.status.OtherPins)
	p.status.OtherPinZones = slices.Compact(slices.Sorted(slices.Values(p.status.OtherPinZones)))
	return remove
}

// countUnpinned adds a removed pin to the status.
func (p *pass) countUnpinned(pin dataset.Rule) {
	p.status.Unpinned++
	p.status.RemovedPins = addNote(p.status.RemovedPins, dataset.URI(pin.Dataset))
}

// selectsPin reports whether the target's sources refer to the pin on ds. stem is the result of [stems] for ds, and
// notFound lists the sources that match no object.
func (p *adminPass) selectsPin(ds evict.Dataset, stem string, notFound []string) bool {
	uri := dataset.URI(ds)
	named := slices.ContainsFunc(notFound,
		func(u string) bool { return u == uri || (strings.HasSuffix(u, "/") && strings.HasPrefix(uri, u)) })
	contains := func(dir evict.Dataset) bool { return dir.Contains(ds) }
	inDir := slices.ContainsFunc(p.dirs, contains) || slices.ContainsFunc(p.emptyDirs, contains)
	// After objects were deleted, the same sources can give other datasets than those that they once pinned.
	sameSources := slices.Contains(p.datasets, ds) || (!ds.IsDir() && stem == ds.Prefix)
	return named || inDir || sameSources
}
