package dataset

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	"github.com/shardwell/shardwell/peer/member"
)

// allUsersPinPercent is the part of a zone's cache that the pins of all users may take together, unless one owner may
// take more. The rest stays available to the administrator, and to jobs that pin nothing.
const allUsersPinPercent = 75

// PinShares holds the percentages of a zone's cache that owners may pin.
type PinShares struct {
	User  int64            // for each owner that is not in Teams
	Teams map[string]int64 // by tenant
}

// of returns the percentage for an owner. Only the capacity limits the pins that the administrator owns.
func (s PinShares) of(owner string) int64 {
	if owner == RootTenant {
		return 100
	}
	if percent, isTeam := s.Teams[owner]; isTeam {
		return percent
	}
	return s.User
}

// total returns the percentage for all owners but the administrator.
func (s PinShares) total() int64 {
	percent := max(allUsersPinPercent, s.User)
	for _, team := range s.Teams {
		percent = max(percent, team)
	}
	return percent
}

// A PinAccount describes the pins of one owner in one zone.
type PinAccount struct {
	UsedBytes  int64 // data under several of the pins counts once
	LimitBytes int64 // for the zone's current members
}

// PinAccount returns the state of an owner's account in a zone. Everything that reports or checks a limit calls it.
func (r *Registry) PinAccount(owner, zone string) PinAccount {
	isOther := func(res Rule) bool { return !res.IsUserPin() || res.Tenant != owner || res.LimitZone != zone }
	return PinAccount{
		UsedBytes:  accountBytes(slices.DeleteFunc(slices.Clone(r.Reservations()), isOther)),
		LimitBytes: r.capacityFor(zone) * r.cfg.PinShares.of(owner) / 100,
	}
}

// capacityFor returns the size of the caches that store the data of a zone.
func (r *Registry) capacityFor(zone string) (bytes int64) {
	usesAll := r.cfg.Table().UsesOtherZones(zone)
	members := r.cfg.Members()
	alive := make(map[string]bool, len(members)) // by name
	for _, m := range members {
		alive[m.Name] = alive[m.Name] || m.State == member.Alive
	}
	for _, m := range members {
		isReplaced := m.State != member.Alive && alive[m.Name] // its machine has rejoined with an empty cache
		if (usesAll || m.Zone == zone) && !m.Draining && !m.NoOwner && !isReplaced {
			bytes += m.CapacityBytes
		}
	}
	return bytes
}

// accountBytes returns what the reservations of one account count against its limit. It reorders them.
func accountBytes(reservations []Rule) (total int64) {
	if len(reservations) > 0 && reservations[0].IsUserPin() {
		return reservedBytes(reservations)
	}
	for _, res := range reservations {
		total += res.Bytes
	}
	return total
}

// CheckPinTotal returns an error if a user's pin would take the pins of all users beyond their common limit. A pin that
// does not grow is always accepted.
func (r *Registry) CheckPinTotal(pin Rule) error {
	previous, active := r.Reservation(pin.Name)
	if pin.Tenant == RootTenant || (active && pin.Bytes <= previous.Bytes) {
		return nil
	}
	accounts := map[string][]Rule{pin.Account(): {pin}}
	for _, other := range r.UserPins() {
		if other.Name != pin.Name && other.Tenant != RootTenant && other.Zones.Overlaps(pin.Zones) {
			accounts[other.Account()] = append(accounts[other.Account()], other.Rule)
		}
	}
	excess := -r.capacityFor(pin.LimitZone) * r.cfg.PinShares.total() / 100
	for _, pins := range accounts {
		excess += accountBytes(pins)
	}
	if excess > 0 {
		return fmt.Errorf("the pin needs %s, but the pins of all users have left %s: ask the administrator",
			humanize.IBytes(uint64(pin.Bytes)), humanize.IBytes(uint64(max(0, pin.Bytes-excess))))
	}
	return nil
}
