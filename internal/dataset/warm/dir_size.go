package warm

import (
	"context"

	"github.com/shardwell/shardwell/internal/dataset"
)

// The nodes have no credentials for a user's pin. Its size in du and in the metrics therefore comes from the latest
// listing through a mount of its owner.

// remeasure gives the owners' pins in the directory the sizes that they have in the listing.
func (p *dirPass) remeasure(ctx context.Context) {
	for _, old := range pinsOf(p.registry, p.dir.owners()...) {
		if !p.dir.Dataset.Contains(old.Dataset) || old.LimitZone != p.layout.Zone {
			continue
		}
		pin := p.resized(old.Rule)
		if pin == old.Rule {
			continue
		}
		if err := p.replacePin(ctx, old.Rule, pin); err != nil {
			p.cfg.Logger.Info("a pin keeps its earlier size", "tenant", old.Tenant, "error", err)
		}
	}
}

// resized returns old with its size in the listing. Growth that the limits refuse is recorded, but not admitted.
func (p *dirPass) resized(old dataset.Rule) dataset.Rule {
	pin, err := p.fitToListing(old)
	pin.Newest = max(pin.Newest, old.Newest) // an emptied directory must still tell its additions
	isUnchanged := pin.Bytes == old.Bytes && pin.Newest == old.Newest
	if err != nil || isUnchanged {
		old.ExcessBytes = max(0, pin.Bytes-old.Bytes)
		return old
	}
	return pin
}

// replacePin stores pin, unless old has been released or changed on another node.
func (p *dirPass) replacePin(ctx context.Context, old, pin dataset.Rule) error {
	if err := p.registry.CatchUp(ctx); err != nil {
		return err
	}
	if current, active := p.registry.Reservation(old.Name); !active || current != old {
		return nil
	}
	return p.storePin(ctx, pin)
}
