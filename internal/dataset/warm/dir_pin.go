package warm

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// maxUserPin bounds how long a user keeps a pin after losing access to its data.
	maxUserPin = 30 * 24 * time.Hour
	// allUsersPinPercent is the part of a zone's cache that the pins of all users may take together, unless one user
	// may take more. The rest stays available to jobs that pin nothing.
	allUsersPinPercent = 75
)

func pinsOf(registry *dataset.Registry, owner string) []dataset.Pin {
	return slices.DeleteFunc(registry.UserPins(), func(pin dataset.Pin) bool { return pin.Owner() != owner })
}

// pin reserves the directory for its owner, and loads what is missing. A refusal leaves an earlier pin as it was.
func (p *dirPass) pin(ctx context.Context, report func(*Status) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	p.publish = func(status *Status) {
		if err := report(status); err != nil {
			cancel(err)
		}
	}
	pin, err := p.admitPin()
	if err != nil {
		return err
	}
	todo, err := p.verify(ctx, func(outcome) bool { return true })
	if err != nil {
		return err
	}
	if err := p.checkSpace(ctx, todo); err != nil {
		return err
	}
	previous, isRenewal := p.registry.Reservation(pin.Name)
	if isRenewal && p.registry.CatchUp(ctx) == nil { // otherwise deleted files stay until the next renewal
		p.unpinned = []dataset.Rule{previous}
		p.spareOthers()
		p.releaseDeleted(ctx, p.datasets)
	}
	if err := p.storePin(ctx, pin); err != nil {
		return err
	}
	p.status.Phase = PhaseWarming
	z := zonePass{pass: p.pass, zoneHistory: new(zoneHistory), todo: todo}
	if err := z.repair(ctx); err != nil {
		return fmt.Errorf("the pin is incomplete: %w", err)
	}
	p.status.Phase = PhaseCached
	p.describePins()
	return context.Cause(ctx)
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
	pin := dataset.NewUserPin(p.dir.Owner, p.layout.Zone, p.dir.Dataset, time.Now().Add(p.dir.PinFor))
	if previous, active := p.registry.Reservation(pin.Name); active {
		pin.Period = max(pin.Period, previous.Period)
	}
	pin.Zones = p.zoneSet(p.zones...)
	p.measure(&pin, p.objects, int64(len(p.zones)))
	capacity := p.capacityBytes()
	pin.LimitBytes = p.pinLimit(capacity)
	if err := p.registry.CheckLimit(pin); err != nil {
		return pin, fmt.Errorf("%w: release a pin with --pin=0, or ask for a higher --user-pin-percent", err)
	}
	free := capacity * max(allUsersPinPercent, p.cfg.UserPinPercent) / 100
	for _, other := range p.registry.UserPins() {
		if other.Name != pin.Name && other.Owner() != dataset.RootTenant && other.Zones.Overlaps(pin.Zones) {
			free -= other.Bytes
		}
	}
	previous, active := p.registry.Reservation(pin.Name)
	grows := !active || pin.Bytes > previous.Bytes
	if pin.Bytes > free && grows && p.dir.Owner != dataset.RootTenant {
		return pin, fmt.Errorf("the pin needs %s, but the pins of all users have left %s: ask the administrator",
			humanize.IBytes(uint64(pin.Bytes)), humanize.IBytes(uint64(max(0, free))))
	}
	return pin, nil
}

// capacityBytes returns the size of the caches that store the directory.
func (p *dirPass) capacityBytes() (total int64) {
	for _, zone := range p.zones {
		total += p.capacityIn(zone)
	}
	return total
}

// pinLimit returns what the owner may pin. Only the capacity limits the pins that the administrator makes with a
// team's credentials.
func (p *dirPass) pinLimit(capacityBytes int64) int64 {
	if p.dir.Owner == dataset.RootTenant {
		return capacityBytes
	}
	return capacityBytes * p.cfg.UserPinPercent / 100
}

// storePin has the account's coordinator accept the pin. It then adds it to this node's rules, so that the user's next
// command finds it.
func (p *dirPass) storePin(ctx context.Context, pin dataset.Rule) error {
	ttl := time.Until(time.Unix(pin.Period, 0))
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
	p.status.PinLimitBytes = p.pinLimit(p.capacityBytes())
	for _, pin := range pinsOf(p.registry, p.dir.Owner) {
		if pin.Tenant != dataset.PinAccount(p.dir.Owner, p.layout.Zone) {
			continue
		}
		p.status.PinUsedBytes += pin.Bytes
		if pin.Dataset.Contains(p.dir.Dataset) && pin.Until.After(until) {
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

// reloadTenant returns the account for an owner's reloads, which must not count against the limit of any other work.
func reloadTenant(owner string) string { return dataset.PinAccount(owner, "") + "/reload" }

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
		if !mounted.Contains(part) || pin.Tenant != dataset.PinAccount(owner, zone) {
			continue
		}
		partID := path.Base(dataset.NewUserPin(owner, zone, part, pin.Until).Name)
		target := &Target{
			Name:            owner + DirTargetMarker + partID + zone,
			Tenant:          reloadTenant(owner),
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
