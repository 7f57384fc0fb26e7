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

// A user's pin is a reservation of rank [Pinned] that no client renews. It holds no credentials. Its Tenant is an
// account for the owner's pins in one zone, so that they share a limit with none of the owner's other reservations.

// pinAccountMarker separates the owner from the zone in the name of an account. It is in upper case, unlike the name
// of any Dataset.
const pinAccountMarker = "/PINS@"

// maxPinSkew bounds a node's part of a user's pins, as a multiple of its even share of their limit. Files are placed
// whole, so the shares are uneven.
const maxPinSkew = 2

// PinAccount returns the Rule.Tenant of an owner's pins in a zone.
func PinAccount(owner, zone string) string { return owner + pinAccountMarker + zone }

// NewUserPin returns the pin of an owner on ds, without its size and limit. A later pin on ds replaces it.
func NewUserPin(owner, zone string, ds evict.Dataset, until time.Time) Rule {
	account := PinAccount(owner, zone)
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", ds))
	return Rule{
		Dataset: ds, Tenant: account, Name: fmt.Sprintf("%s/%x", account, sum[:8]), Rank: Pinned, Period: until.Unix(),
	}
}

// IsUserPin reports whether r, or the key of a removed rule, comes from [NewUserPin].
func (r Rule) IsUserPin() bool { return strings.Contains(r.Name, pinAccountMarker) }

// Owner returns the tenant for whom r exists.
func (r Rule) Owner() string {
	owner, _, _ := strings.Cut(r.Tenant, pinAccountMarker)
	return owner
}

// UserPins returns the active pins of all users, sorted by owner.
func (r *Registry) UserPins() (pins []Pin) {
	for _, res := range r.Reservations() {
		if res.IsUserPin() {
			pins = append(pins, Pin{res, time.Unix(res.Period, 0)})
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

// retentionLimit returns the most bytes that this node retains for the account of res; see [reservedUsage]. No listing
// ever measures a user's pin again, so a node keeps to its share of the limit.
func (p *Policy) retentionLimit(rules *view, res Rule) int64 {
	if !res.IsUserPin() {
		return res.LimitBytes
	}
	limit := float64(rules.pinLimits[res.Tenant])
	share := p.Layout.Table().OwnedShare(p.Self)
	return int64(min(limit, maxPinSkew*share*limit+float64(p.Layout.StripeThreshold)))
}
