package dataset

import (
	"math"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// RootTenant stands for the administrator wherever a tenant is required.
const RootTenant = "user/0"

// A User is a tenant who has mounted, warmed or reserved a dataset. The tables keep ended claims until they need their
// space, so cached data keeps its users after an unmount.
type User struct {
	Tenant  string // namespace/NAME, user/ID or group/ID
	Dataset evict.Dataset
	Until   int64 // when the use ended, in Unix nanoseconds; math.MaxInt64 if it lasts
}

func (u User) usesNow(obj chunk.Object) bool {
	return u.Until == math.MaxInt64 && u.Dataset.MayCover(obj)
}

// Users returns the present and former users of all datasets. The caller must not modify them.
func (r *Registry) Users() []User { return r.view.Load().users }

// usersIn returns the distinct users in the entries, each with its latest use.
func usersIn(entries []ruleEntry, isLive func(ruleEntry) bool) (users []User) {
	until := make(map[User]int64)
	for _, e := range entries {
		u := User{Tenant: e.Value.Owner(), Dataset: e.Value.Dataset}
		if kind, _, _ := strings.Cut(u.Tenant, "/"); kind != "user" && kind != "group" && kind != "namespace" {
			u.Tenant = RootTenant // which may be known by the identity of some credentials
		}
		switch {
		case e.Value.Rank == Unranked:
		case isLive(e):
			until[u] = math.MaxInt64
		case e.Value.isClaim():
			until[u] = max(until[u], e.Expires.UnixNano())
		}
	}
	for u, end := range until {
		u.Until = end
		users = append(users, u)
	}
	return users
}

// LastUsers returns the sorted tenants to whom some data is attributed: those whose datasets cover it, and were in use
// when it was last read. If there are none, as after the data has moved to another node, it returns the latest user.
func LastUsers(users []User, lastRead int64, covers func(evict.Dataset) bool) (tenants []string) {
	var latest User
	for _, user := range users {
		if !covers(user.Dataset) {
			continue
		}
		if user.Until >= lastRead {
			tenants = append(tenants, user.Tenant)
		}
		if user.Until > latest.Until {
			latest = user
		}
	}
	if latest.Tenant != "" {
		tenants = append(tenants, latest.Tenant)
	}
	slices.Sort(tenants)
	return slices.Compact(tenants)
}

// A TenantUsage is the cached data that a tenant uses, or was the last to use. Shared data counts for each tenant.
type TenantUsage struct {
	Bytes, PinnedBytes int64
}

// countUsers adds an object with the figures u to the scan's totals for tenants and for users' pins.
func (s *Scan) countUsers(rules *view, g chunk.Geometry, obj chunk.Object, u DirUsage) {
	for _, tenant := range LastUsers(rules.users, u.LastRead, func(ds evict.Dataset) bool { return ds.MayCover(obj) }) {
		total := s.Tenants[tenant]
		total.Bytes += u.LocalBytes
		total.PinnedBytes += u.PinnedBytes
		s.Tenants[tenant] = total
	}
	held := min(u.OwnedBytes, u.PinnedBytes+u.ProtectedBytes) // under the administrator's mount, a pin only protects
	if held == 0 {
		return
	}
	// The parts of a striped object must add up to what the pin was charged for the whole.
	charge := math.Ceil(float64(disk.QuotaBytes(g, obj, obj.Size)) * (float64(held) / float64(obj.Size)))
	for _, res := range rules.reservations {
		if res.retains(obj, rules.zone) && res.IsUserPin() {
			s.UserPins[res.Name] += int64(charge)
		}
	}
}
