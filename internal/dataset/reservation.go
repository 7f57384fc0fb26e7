package dataset

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Reservations returns the active reservations, sorted by name. The caller must not modify them.
func (r *Registry) Reservations() []Rule { return r.view.Load().reservations }

// Reservation returns the reservation with the given name, and whether it is active.
func (r *Registry) Reservation(name string) (res Rule, active bool) {
	entry := r.tenants.Get(Rule{Name: name})
	return entry.Value, entry.Live(time.Now())
}

// Reserve creates or replaces a reservation, which is a tenant's named rule to keep a dataset cached. The reservation
// expires after ttl. Repeating an identical reservation does not extend it.
//
// Reserve fails if the table is full or the tenant's reservations would exceed res.LimitBytes. A failed call also
// removes any existing reservation with the same Name and Zones, except for a user's pin. Concurrent calls on different
// members can together exceed the limit.
func (r *Registry) Reserve(ctx context.Context, res Rule, ttl time.Duration) error {
	err := r.reserve(res, ttl)
	if previous, _ := r.Reservation(res.Name); err != nil && previous.Zones == res.Zones && !res.IsUserPin() {
		r.Unreserve(res.Name)
	}
	if res.IsUserPin() { // nobody renews it
		r.tenants.Save()
	}
	r.tenants.Flush(ctx, pinFlushTimeout)
	return err
}

// CheckLimit returns an error if adding res would exceed the tenant's limit on reserved bytes or on the number of
// reservations. It counts only the reservations that this member knows about.
func (r *Registry) CheckLimit(res Rule) error {
	isElsewhere := func(other Rule) bool { return other.Account() != res.Account() || other.Name == res.Name }
	others := slices.DeleteFunc(slices.Clone(r.Reservations()), isElsewhere)
	used := accountBytes(others)
	free := max(0, res.LimitBytes-used)
	need := accountBytes(append(others, res)) - used
	size := func(n int64) string { return humanize.IBytes(uint64(n)) }
	switch {
	case need > free:
		return fmt.Errorf("all copies need %s, but %s has %s left of its limit of %s",
			size(need), res.Owner(), size(free), size(res.LimitBytes))
	case res.tenantSlots(r.Reservations()) > maxTenantReservations:
		return fmt.Errorf("%s has reached its limit of %d datasets", res.Owner(), maxTenantReservations)
	}
	return nil
}

func (r *Registry) reserve(res Rule, ttl time.Duration) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.CheckLimit(res); err != nil {
		return err
	}
	if old := r.tenants.Get(res.key()); old.Live(time.Now()) && old.Value == res {
		return nil
	}
	if r.tenants.Set(newEntry(res, ttl)) != nil {
		return fmt.Errorf("the cluster has reached its limit of %d datasets", maxSlots)
	}
	r.refresh()
	return nil
}

// Unreserve removes a reservation if this member knows it. The data stays cached until its space is
// needed.
func (r *Registry) Unreserve(name string) {
	if key := (Rule{Name: name}); r.tenants.Get(key).Live(time.Now()) {
		r.remove(key)
		r.update(nil)
	}
}

func (r Rule) retains(obj chunk.Object, zone string) bool {
	return r.Dataset.MayNeed(obj, r.Files) && r.Zones.Contains(zone)
}

// reservedUsage holds the bytes that reservations retain on this node, except for users' pins.
//
// A reservation covers a prefix, but its size is measured only when the prefix is listed. A tenant could retain more by
// adding objects afterwards and reading them. A node therefore treats a tenant's reservations like mounts if their data
// on that node alone exceeds the tenant's whole limit.
type reservedUsage map[reserver]int64

// A reserver stands for a tenant's pinned reservations, or for its other ones.
type reserver struct {
	tenant string
	rank   Rank
}

// reserversOf returns the distinct reservers of obj.
func (v *view) reserversOf(obj chunk.Object) (all []reserver) {
	for _, res := range v.reservations {
		r := reserver{res.Tenant, res.Rank}
		if !res.IsUserPin() && res.retains(obj, v.zone) && !slices.Contains(all, r) {
			all = append(all, r)
		}
	}
	return all
}

// A standing is what the tenants' reservations do for an object.
type standing struct {
	reserved, pinned bool // by a tenant that is within its limit
	outgrown         bool // only users' pins cover it, and it exceeds their limits
}

// standingOf applies the tenants' limits to the reservations that cover obj.
func (p *Policy) standingOf(rules *view, obj chunk.Object) (s standing) {
	if len(rules.reservations) == 0 {
		return s
	}
	p.mu.Lock()
	used := p.reserved
	p.mu.Unlock()
	extents := p.pinExtents(rules)
	var hasUserPin, hasOther bool
	for _, res := range rules.reservations {
		if !res.retains(obj, rules.zone) {
			continue
		}
		var isWithin bool
		if res.IsUserPin() {
			hasUserPin = true
			extent := extents[res.Tenant]
			isWithin = extent == allFiles || (extent == admittedFiles && !res.isAddition(obj))
		} else {
			hasOther = true
			isWithin = used[reserver{res.Tenant, res.Rank}] <= res.LimitBytes
		}
		s.reserved = s.reserved || isWithin
		s.pinned = s.pinned || (isWithin && res.Rank == Pinned)
	}
	s.outgrown = hasUserPin && !hasOther && !s.reserved
	return s
}
