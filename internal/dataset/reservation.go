package dataset

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/replicated"
)

// A reservation takes one slot, and another for each slotBytes of its member list and files. The whole
// table then fits in one replication message.
const (
	maxSlots          = 4096
	maxSlotsPerTenant = maxSlots / 8
	slotBytes         = 2048
)

// A Reservation retains and replicates a dataset for a tenant. It ranks like a tenant's [Claim].
// Reservations are independent of each other and of the administrator's pins, even if they overlap.
type Reservation struct {
	Name   string // unique in the cluster
	Tenant string
	Replication
	Pin   bool  // otherwise the data ranks as if it were mounted
	Bytes int64 // of all copies
	// LimitBytes bounds the sum of Bytes over the tenant's reservations.
	LimitBytes int64
	// Period distinguishes a renewal from a repeated request; see [Registry.Reserve].
	Period int64
	// Files is set for a Hub commit, so that the files that it has replaced are not retained.
	Files evict.FileSet
}

type reservationEntry = replicated.Entry[string, Reservation]

func (r Reservation) slots() int { return 1 + (len(r.Members)+len(r.Files))/slotBytes }

func (r Reservation) pins(obj chunk.Object) bool { return r.Pin && r.Dataset.MayNeed(obj, r.Files) }

// Reservations returns the active reservations, sorted by name. The caller must not modify them.
func (r *Registry) Reservations() []Reservation { return r.rules.Load().reservations }

// Reserve creates or replaces a reservation, which expires after ttl. Repeating an identical
// reservation does not extend it.
//
// If the tenant's reservations would exceed res.LimitBytes, or the table is full, Reserve removes
// the previous reservation and returns an error. The check is atomic only among calls on one member.
func (r *Registry) Reserve(ctx context.Context, res Reservation, ttl time.Duration) error {
	defer r.reservations.Flush(ctx, pinFlushTimeout)
	r.reserveMu.Lock()
	defer r.reserveMu.Unlock()
	if err := r.checkLimits(res); err != nil {
		r.Unreserve(res.Name)
		return err
	}
	now := time.Now()
	if old := r.reservations.Get(res.Name); old.Live(now) && old.Value == res {
		return nil
	}
	defer r.refresh()
	return r.reservations.Set(reservationEntry{Key: res.Name, Value: res, Version: now.UnixNano(), TTL: ttl})
}

func (r *Registry) checkLimits(res Reservation) error {
	free := res.LimitBytes
	slots := res.slots()
	tenantSlots := res.slots()
	for _, other := range r.Reservations() {
		if other.Name == res.Name {
			continue
		}
		slots += other.slots()
		if other.Tenant == res.Tenant {
			free = max(0, free-other.Bytes)
			tenantSlots += other.slots()
		}
	}
	size := func(n int64) string { return humanize.IBytes(uint64(n)) }
	switch {
	case res.Bytes > free:
		return fmt.Errorf("all copies need %s, but %s has %s left of its limit of %s",
			size(res.Bytes), res.Tenant, size(free), size(res.LimitBytes))
	case tenantSlots > maxSlotsPerTenant:
		return fmt.Errorf("%s has reached its limit of %d datasets", res.Tenant, maxSlotsPerTenant)
	case slots > maxSlots:
		return fmt.Errorf("the cluster has reached its limit of %d datasets", maxSlots)
	}
	return nil
}

// Unreserve removes a reservation if this member knows it. The data stays cached until its space is
// needed.
func (r *Registry) Unreserve(name string) {
	if now := time.Now(); r.reservations.Get(name).Live(now) {
		_ = r.reservations.Set(reservationEntry{Key: name, Version: now.UnixNano()}) // the key exists
		r.refresh()
	}
}

// addReservations adds the live entries and their replication rules, and returns their table
// entries. Those have no expiry time, so that a renewal does not make the cache reclassify its data.
func (r *rules) addReservations(entries []reservationEntry, now time.Time) (uses []evict.Use) {
	slices.SortFunc(entries, func(a, b reservationEntry) int { return strings.Compare(a.Key, b.Key) })
	for _, e := range entries {
		if !e.Live(now) {
			continue
		}
		r.expireBy(e.Expires)
		r.reservations = append(r.reservations, e.Value)
		if e.Value.Replicas != 1 {
			r.replications = append(r.replications, e.Value.Replication)
		}
		use := evict.Use{Dataset: e.Value.Dataset, Policy: evict.Epoch, UsedUntil: math.MaxInt64, Files: e.Value.Files}
		if e.Value.Pin {
			use.PinnedUntil = math.MaxInt64
		}
		uses = append(uses, use)
	}
	return uses
}

// pinUsage holds the bytes that each tenant's reservations pin on this node.
//
// A reservation covers a prefix but is measured only when it is listed, so a tenant could add objects
// afterwards and read them. A node therefore ignores the pins of a tenant that has more than its
// whole limit on that node alone.
type pinUsage map[string]int64

// pinningTenants returns the distinct tenants that have pinned obj.
func (r *rules) pinningTenants(obj chunk.Object) (tenants []string) {
	for _, res := range r.reservations {
		if res.pins(obj) && !slices.Contains(tenants, res.Tenant) {
			tenants = append(tenants, res.Tenant)
		}
	}
	return tenants
}

// pinnedWithinLimit reports whether a tenant that is within its limit has pinned obj.
func (p *Policy) pinnedWithinLimit(rules *rules, obj chunk.Object) bool {
	p.mu.Lock()
	used := p.pinned
	p.mu.Unlock()
	return slices.ContainsFunc(rules.reservations, func(res Reservation) bool {
		return res.pins(obj) && used[res.Tenant] <= res.LimitBytes
	})
}
