package warm

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// maxUserPin bounds how long a user keeps a pin after losing access to its data.
const maxUserPin = 30 * 24 * time.Hour

func pinsOf(registry *dataset.Registry, owners ...string) []dataset.Pin {
	isOther := func(pin dataset.Pin) bool { return !slices.Contains(owners, pin.Tenant) }
	return slices.DeleteFunc(registry.UserPins(), isOther)
}

// isGuaranteed reports whether the owner has a limit. Root has none, and needs force to evict mounted data.
func (p *dirPass) isGuaranteed() bool { return p.dir.owner() != dataset.RootTenant }

// run pins the directory for its owner, and fails unless all of it is then cached.
func (p *dirPass) run(ctx context.Context, report func(*Status) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	p.publish = func(status *Status) {
		if err := report(status); err != nil {
			cancel(err)
		}
	}
	var err error
	p.pin, err = p.admitPin()
	if err != nil {
		return err
	}
	_, isRenewal := p.registry.Reservation(p.pin.Name)
	missing, err := p.retainAndLoad(ctx, p, isRenewal)
	if err != nil {
		return err
	}
	if len(missing) > 0 {
		return fmt.Errorf("the pin is incomplete: %w", p.loadError())
	}
	p.status.Phase = PhaseCached
	p.describePins()
	return context.Cause(ctx)
}

// admit takes every load for a tight one, because a tenant does not learn the space of deleted files.
func (p *dirPass) admit(ctx context.Context, _ assignment) (todo assignment, isTight bool, err error) {
	todo, err = p.verify(ctx, func(outcome) bool { return true })
	if err != nil {
		return nil, false, err
	}
	return todo, true, p.checkSpace(ctx, todo, p.isGuaranteed())
}

func (p *dirPass) hold(ctx context.Context) (end func(), _ error) {
	if err := p.storePin(ctx, p.pin); err != nil {
		return nil, err
	}
	p.service.stats.Running.Add(1)
	return func() { p.service.stats.Running.Add(-1) }, nil
}

// admitPin returns the pin for the listing, if the owner is within the limits.
func (p *dirPass) admitPin() (dataset.Rule, error) {
	longest := maxUserPin
	if p.dir.ByAdmin {
		longest = maxPin
	}
	if p.dir.PinFor <= 0 || p.dir.PinFor > longest {
		what := fmt.Sprintf("%v is not between 0 and %d days", p.dir.PinFor, longest/(24*time.Hour))
		return dataset.Rule{}, &config.Error{What: what, Where: "--pin"}
	}
	pin := dataset.NewUserPin(p.dir.owner(), p.layout.Zone, p.dir.Dataset, time.Now().Add(p.dir.PinFor))
	if previous, active := p.registry.Reservation(pin.Name); active {
		pin.Until = max(pin.Until, previous.Until)
	}
	pin.Zones = p.zoneSet(p.zones...)
	return p.fitToListing(pin)
}

// fitToListing returns pin with the size of its files in the listing, and an error if that exceeds a limit.
func (p *dirPass) fitToListing(pin dataset.Rule) (dataset.Rule, error) {
	pin.Bytes = 0
	pin.ExcessBytes = 0
	pin.Newest = 0
	listing := p.objects
	if pin.Dataset != p.dir.Dataset {
		listing = new(objectList)
		for _, obj := range p.objects.all() {
			if pin.Dataset.Covers(obj) {
				listing.add(obj, time.Time{}, "")
			}
		}
	}
	p.measure(&pin, listing, int64(len(p.zones)))
	for _, obj := range listing.all() {
		pin.Newest = max(pin.Newest, dataset.ModTime(obj))
	}
	pin.LimitBytes = p.registry.PinAccount(pin.Tenant, pin.LimitZone).LimitBytes
	if err := p.registry.CheckLimit(pin); err != nil {
		return pin, fmt.Errorf("%w: release a pin with --pin=0, or ask the administrator for a higher limit", err)
	}
	return pin, p.registry.CheckPinTotal(pin)
}

// storePin has the account's coordinator accept the pin. It then adds it to this node's rules, so that the user's next
// command finds it.
func (p *dirPass) storePin(ctx context.Context, pin dataset.Rule) error {
	ttl := time.Until(time.Unix(pin.Until, 0))
	refusal, err := p.service.targets.requestReservation(ctx, pin, ttl)
	if err != nil {
		return fmt.Errorf("reserve space: %w", err)
	}
	if refusal != "" {
		return errors.New(refusal)
	}
	return p.registry.Reserve(ctx, pin, ttl)
}

// describePins adds to the status how long the owner has pinned the directory, and how much of the limit is in use.
func (p *dirPass) describePins() {
	var until time.Time
	account := p.registry.PinAccount(p.dir.owner(), p.layout.Zone)
	p.status.PinLimitBytes = account.LimitBytes
	p.status.PinUsedBytes = account.UsedBytes
	for _, pin := range pinsOf(p.registry, p.dir.owners()...) {
		if pin.LimitZone == p.layout.Zone && pin.Dataset.Contains(p.dir.Dataset) && pin.Until.After(until) {
			until = pin.Until
		}
	}
	p.status.PinnedUntil = protoconv.EncodeTime(until)
}

// ReleasePins removes an owner's pins on the given directories and below them, in all zones and at all endpoints. It
// compares only names, so it needs neither a mount nor access to the origin.
func (s *Service) ReleasePins(ctx context.Context, owner string, uris []string) (*Status, error) {
	if err := s.prepare(ctx, Unpin); err != nil {
		return nil, err
	}
	p := pass{status: &Status{}}
	var released []dataset.Rule
	for _, pin := range pinsOf(s.cfg.Policy.Registry, owner) {
		pinned := dataset.URI(pin.Dataset)
		isInside := func(uri string) bool { return strings.HasPrefix(pinned, strings.TrimSuffix(uri, "/")+"/") }
		isAbove := func(uri string) bool { return strings.HasPrefix(uri, pinned) }
		switch {
		case slices.ContainsFunc(uris, isInside):
			released = append(released, pin.Rule)
			p.countUnpinned(pin.Rule)
		case slices.ContainsFunc(uris, isAbove):
			p.status.OtherPins = addNote(p.status.OtherPins, pinned)
		}
	}
	s.cfg.Policy.Registry.ReleasePins(ctx, released)
	return p.status, nil
}

// ReloadPins loads what an owner's pins lack of a mounted dataset, and logs failures. access returns the
// [Target.Access] for a part of the mount, or an error once the mount has ended. The nodes of a job that starts share
// one pass for each pin.
func (s *Service) ReloadPins(
	ctx context.Context, owner string, mounted evict.Dataset, access func(evict.Dataset) ([]byte, error),
) {
	registry := s.cfg.Policy.Registry
	zone := s.cfg.Policy.Layout.Zone
	for _, pin := range pinsOf(registry, owner) {
		part := pin.Dataset
		if part.Contains(mounted) {
			part = mounted
		}
		if !mounted.Contains(part) || pin.LimitZone != zone {
			continue
		}
		partID := path.Base(dataset.NewUserPin(owner, zone, part, pin.Until).Name)
		target := &Target{
			Name:            owner + DirTargetMarker + partID + zone,
			Tenant:          dataset.ReloadTenant(owner),
			Zones:           []string{zone},
			RefreshInterval: durationpb.New(time.Hour), // the first result ends the call
			LimitBytes:      pin.LimitBytes,
		}
		whilePinned := func() ([]byte, error) {
			if _, active := registry.Reservation(pin.Name); !active {
				return nil, errors.New("the pin has ended")
			}
			return access(part)
		}
		err := s.SyncUntilCached(ctx, target, whilePinned, func(*Status) error { return nil })
		if err != nil && ctx.Err() == nil {
			s.cfg.Logger.Info("a pin was not reloaded", "tenant", owner, "dataset", dataset.URI(part), "error", err)
		}
	}
}
