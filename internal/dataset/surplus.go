package dataset

import (
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/ring"
)

// pinFitAge bounds how long a change of a member's capacity goes unnoticed.
const pinFitAge = time.Second

// A pinFit records whether the zone's pins fit under some rules and members. An eviction asks for every object.
type pinFit struct {
	rules *view
	table *ring.Table
	at    time.Time
	fits  bool
}

// IsSurplus implements [disk.Sharing]. Pins are surplus once their zone has lost the capacity for them. A member that
// is restarting still counts. The data of a snapshot never is, because the origin may no longer have it.
func (p *Policy) IsSurplus(obj chunk.Object) bool {
	rules := p.Registry.view.Load()
	table := p.Layout.Table()
	fit := p.pinFit.Load()
	if fit == nil || fit.rules != rules || fit.table != table || time.Since(fit.at) > pinFitAge {
		zone := p.Layout.Zone
		pinned := p.Registry.SharedPinBytes(zone, table.Len()) + p.Registry.UserPinBytes(zone)
		capacity := p.Registry.capacityFor(zone)
		fit = &pinFit{rules: rules, table: table, at: time.Now(), fits: pinned <= capacity || capacity == 0}
		p.pinFit.Store(fit)
	}
	if fit.fits || rules.inSnapshot(obj) {
		return false
	}
	for _, res := range rules.reservations { // a Dataset would load its data again
		if !res.IsUserPin() && res.retains(obj, rules.zone) {
			return false
		}
	}
	return true
}
