package dataset

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
)

// A user's pin is a reservation of rank [Pinned] that no client renews. It holds no credentials. Its Tenant is the user
// or team that owns it.

// pinAccountMarker separates the owner from the zone in the name of an account. It is in upper case, unlike the name
// of any Dataset.
const pinAccountMarker = "/PINS@"

// NewUserPin returns the pin of an owner on ds, without its size and limit. A later pin on ds replaces it.
func NewUserPin(owner, zone string, ds evict.Dataset, until time.Time) Rule {
	pin := Rule{Dataset: ds, Tenant: owner, LimitZone: zone, Rank: Pinned, Until: until.Unix()}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", ds))
	pin.Name = fmt.Sprintf("%s/%x", pin.Account(), sum[:8])
	return pin
}

// IsUserPin reports whether r comes from [NewUserPin].
func (r Rule) IsUserPin() bool { return r.Until != 0 }

// ListedBytes returns the size of a pin's data at its latest listing.
func (r Rule) ListedBytes() int64 { return r.Bytes + r.ExcessBytes }

// Account returns the name of the limit that r counts against. An owner's pins in one zone share a limit with none of
// the owner's other reservations.
func (r Rule) Account() string {
	if r.IsUserPin() {
		return r.Tenant + pinAccountMarker + r.LimitZone
	}
	return r.Tenant
}

const reloadSuffix = pinAccountMarker + "/reload"

// ReloadTenant returns the tenant for the reloads of an owner's pins, which count against no other limit.
func ReloadTenant(owner string) string { return owner + reloadSuffix }

// Owner returns the tenant for whom r exists.
func (r Rule) Owner() string { return strings.TrimSuffix(r.Tenant, reloadSuffix) }

// UserPins returns the active pins of all users, sorted by owner.
func (r *Registry) UserPins() (pins []Pin) {
	for _, res := range r.Reservations() {
		if res.IsUserPin() {
			pins = append(pins, Pin{res, time.Unix(res.Until, 0)})
		}
	}
	return pins
}

// UserPinBytes returns the capacity that the pins of all users take in a zone.
func (r *Registry) UserPinBytes(zone string) int64 {
	var inZone []Rule
	for _, pin := range r.UserPins() {
		if pin.Zones.Contains(zone) {
			inZone = append(inZone, pin.Rule)
		}
	}
	return reservedBytes(inZone)
}

// ReleasePins removes users' pins, and writes the change to disk here and on the neighbors.
func (r *Registry) ReleasePins(ctx context.Context, pins []Rule) {
	if len(pins) == 0 {
		return
	}
	for _, pin := range pins {
		r.remove(pin)
	}
	r.update(nil)
	r.tenants.Save()
	r.tenants.Flush(ctx, pinFlushTimeout)
}

// Claims returns the claims of all mounts, downloads and warm-ups in all zones.
func (r *Registry) Claims() []Rule { return slices.Clone(r.view.Load().claims) }
