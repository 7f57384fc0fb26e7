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

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
)

// sweepPause is the minimum ratio of idle time to the time of the sweeps that a node starts for users. A sweep makes
// every member scan its cache.
const sweepPause = 20

// A Dir is a directory of a mount, and the tenant on whose behalf an action is performed there.
type Dir struct {
	Dataset evict.Dataset // for an eviction, it can also be one file
	// Access returns the [Target.Access] with the mount's current credentials.
	Access func() ([]byte, error)
	Tenant string
	// Teams lists the tenant's teams. The first one owns the pin that the action creates. Without teams, Tenant does.
	Teams []string
	// ByAdmin says that the administrator asks. An eviction then includes mounted data, and names what it spares.
	ByAdmin    bool
	PinFor     time.Duration // for Load and DryRun
	QuotaBytes int64         // of the mount, for DryRun; 0 means none
	Force      bool          // see Target.Force
}

// owner returns the tenant who owns a new pin.
func (d Dir) owner() string {
	if len(d.Teams) > 0 {
		return d.Teams[0]
	}
	return d.Tenant
}

// owners returns the tenants whose pins the action may release.
func (d Dir) owners() []string { return append([]string{d.Tenant}, d.Teams...) }

// A dirPass is one action on a [Dir]. It runs on the caller's node, and ends with the call.
type dirPass struct {
	pass
	dir     Dir
	service *Service
	pin     dataset.Rule // that admit has accepted
}

// ApplyToDir performs an action on a directory in this node's zone, and reports like [Service.Apply]. The actions are
// Load, which pins the directory, DryRun, Check, Unpin, Evict and PlanEviction. All but Unpin list the directory with
// the mount's credentials, and fail if the origin refuses them.
func (s *Service) ApplyToDir(ctx context.Context, action Action, dir Dir, report func(*Status) error) error {
	if err := s.prepare(ctx, action); err != nil {
		return err
	}
	p := s.newDirPass(dir)
	action = p.startDryRun(action)
	var err error
	switch action {
	case Unpin:
		p.releasePins(ctx, action)
	case Load, DryRun, Check, Evict:
		err = p.withListing(ctx, func() error { return p.apply(ctx, action, report) })
	default:
		err = &config.Error{What: fmt.Sprintf("the action %q does not apply to a directory", action)}
	}
	if err != nil {
		return err
	}
	return report(p.status)
}

// MeasurePins lists a directory, and updates the sizes of the pins in it that the tenant may manage.
func (s *Service) MeasurePins(ctx context.Context, dir Dir) error {
	p := s.newDirPass(dir)
	return p.withListing(ctx, func() error {
		p.remeasure(ctx)
		return nil
	})
}

func (s *Service) newDirPass(dir Dir) *dirPass {
	cfg := *s.cfg // withListing replaces its metadata
	target := &Target{Tenant: dir.Tenant, Zones: []string{cfg.Policy.Layout.Zone}, Force: dir.Force}
	return &dirPass{inventory: newInventory(&cfg, target), status: &Status{}, dir: dir, service: s}
}

// withListing lists the directory with the mount's credentials, and then calls act.
func (p *dirPass) withListing(ctx context.Context, act func() error) error {
	cfg, dir := p.cfg, p.dir
	access, err := dir.Access()
	if err != nil {
		return err
	}
	p.access = func() []byte { // a pass can outlast a token
		if latest, err := dir.Access(); err == nil {
			return latest
		}
		return access
	}
	src, err := cfg.OpenSource(ctx, access)
	if err != nil {
		return err
	}
	defer src.Close()
	cfg.Metadata = src.Metadata
	group := cfg.Budget.Open(dir.Tenant)
	defer group.Close()
	if err := p.list(ctx, src, group.Account(budget.Memory)); err != nil {
		return err
	}
	return act()
}

// apply performs an action on the listing.
func (p *dirPass) apply(ctx context.Context, action Action, report func(*Status) error) error {
	switch {
	case action != Evict && p.objects.len() == 0:
		return fmt.Errorf("no objects under %s", dataset.URI(p.dir.Dataset))
	case action == Load:
		return p.run(ctx, report)
	case action == Check:
		p.remeasure(ctx)
	}
	return p.perform(ctx, p, action, p.record)
}

// list fills the inventory. It fails unless the credentials may list and read the directory.
func (p *dirPass) list(ctx context.Context, src *Source, memory *budget.Account) error {
	var failure error
	r := newResolver(p.cfg, memory, func(m *Missing) { failure = errorFor(m) })
	prefix := src.Prefix
	var err error
	if p.dir.Dataset.IsDir() {
		_, err = r.addDir(ctx, src.Bucket, prefix)
	} else {
		prefix = strings.TrimSuffix(prefix, "/")
		err = r.addKey(ctx, src.Bucket, prefix, false)
	}
	if err != nil {
		return err
	}
	r.reportLinks()
	p.dir.Dataset = evict.Dataset{Origin: src.Bucket.Origin, Bucket: src.Bucket.Name, Prefix: prefix}
	p.objects = &r.objects
	p.datasets = []evict.Dataset{p.dir.Dataset}
	if p.dir.Dataset.IsDir() {
		p.dirs = p.datasets
	}
	if failure != nil || p.objects.len() == 0 {
		return failure
	}
	// The right to list is not the right to read, and cached data would need no further request.
	first := p.objects.at(0)
	if _, _, err := r.metadata.Head(ctx, r.query(src.Bucket), first.Key); err != nil {
		return fmt.Errorf("read %s: %w", first.URI(), err)
	}
	return nil
}

// record adds a failure to the status. It counts all missing parts, and lists the first few.
func (p *dirPass) record(o outcome) {
	if p.dryRun && o.reason == pull.NotCached {
		return
	}
	for _, m := range p.describe(o) {
		p.addMissing(m)
	}
	p.status.Missing = p.status.Missing[:min(len(p.status.Missing), missingPerStatus)]
}

func (p *dirPass) plan(ctx context.Context, all assignment) error {
	p.listShares()
	if p.dir.PinFor != 0 {
		if _, err := p.admitPin(); err != nil {
			return err
		}
		return p.checkSpace(ctx, all, p.isGuaranteed())
	}
	if p.dir.QuotaBytes > 0 {
		res := dataset.Rule{Tenant: p.dir.Tenant, LimitBytes: p.dir.QuotaBytes}
		p.measure(&res, p.objects, int64(len(p.zones)))
		if err := p.registry.CheckLimit(res); err != nil {
			return err
		}
	}
	return p.checkSpace(ctx, all, false)
}

func (p *dirPass) spare(context.Context) error {
	p.findSpared()
	return nil
}

// findSpared sets the exemptions to the pins that the pass neither releases nor renews, and to what others use.
func (p *dirPass) findSpared() {
	rules := p.lastingRules()
	if !p.dir.ByAdmin {
		isOwn := func(r dataset.Rule) bool { return r.Tenant == p.dir.Tenant }
		rules = append(rules, slices.DeleteFunc(p.registry.Claims(), isOwn)...)
	}
	rules = slices.DeleteFunc(rules, func(r dataset.Rule) bool {
		isReload := r.Owner() != r.Tenant && slices.Contains(p.dir.owners(), r.Owner())
		isRenewed := r.IsUserPin() && r.Name == p.pin.Name
		return isReload || isRenewed || slices.Contains(p.unpinned, r)
	})
	p.spared = p.exemptionsIn(p.datasets, rules)
	p.spared.allScopes = true
	if !p.dir.ByAdmin {
		p.spared.viewers = p.dir.owners()
	}
}

// releaseDeleted keeps to the limit on users' sweeps. It does not fail, but leaves a note in the status.
func (p *dirPass) releaseDeleted(ctx context.Context, datasets, renewed []evict.Dataset) (released int64, _ error) {
	if len(renewed) > 0 {
		p.findSpared()
	}
	sweep := func() (err error) {
		released, err = p.sweepCaches(ctx, datasets, renewed)
		return err
	}
	var err error
	if p.dir.ByAdmin {
		err = sweep()
	} else {
		err = p.service.userSweeps.run(sweep)
	}
	if err != nil { // the error may name the pins of others
		p.cfg.Logger.Warn("deleted files may stay cached", "tenant", p.dir.Tenant, "error", err)
		p.status.Kept = addNote(p.status.Kept, "any deleted files, which cannot be searched for now")
	}
	return released, nil
}

// A sweepLimiter runs one sweep at a time, and keeps to sweepPause.
type sweepLimiter struct {
	mu        sync.Mutex
	notBefore time.Time
}

// maxSweepWait is the longest pause that a command waits for.
const maxSweepWait = 5 * time.Second

var errSweepLimit = errors.New("another search for deleted files is running or has just ended")

func (l *sweepLimiter) run(sweep func() error) error {
	if !l.mu.TryLock() {
		return errSweepLimit
	}
	defer l.mu.Unlock()
	wait := time.Until(l.notBefore)
	if wait > maxSweepWait {
		return errSweepLimit
	}
	time.Sleep(wait)
	start := time.Now()
	err := sweep()
	l.notBefore = time.Now().Add(sweepPause * time.Since(start))
	return err
}

// releasePins removes the owner's pins in the directory, and names those that still cover it.
func (p *dirPass) releasePins(ctx context.Context, _ Action) {
	zones := p.zoneSet(p.zones...)
	for _, pin := range pinsOf(p.registry, p.dir.owners()...) {
		isInside := p.dir.Dataset.IsDir() && p.dir.Dataset.Contains(pin.Dataset)
		switch {
		case !isInside && !pin.Dataset.Contains(p.dir.Dataset):
		case !zones.Overlaps(pin.Zones):
			p.status.OtherPinZones = addNote(p.status.OtherPinZones, cmp.Or(pin.Zones.Names()...))
		case isInside:
			p.unpinned = append(p.unpinned, pin.Rule)
			p.countUnpinned(pin.Rule)
		default:
			p.status.OtherPins = append(p.status.OtherPins, printable.String(dataset.URI(pin.Dataset)))
		}
	}
	if !p.dryRun {
		p.registry.ReleasePins(ctx, p.unpinned)
	}
}
