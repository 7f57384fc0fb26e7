package contents

import (
	"cmp"
	"context"
	"maps"
	"os/exec"
	"os/user"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/report"
)

// lookupTimeout bounds the wait for a directory service.
const lookupTimeout = 2 * time.Second

// addTenants counts one member's totals for tenants and pins.
func (c *collection) addTenants(scan *report.Scan) {
	for tenant, t := range scan.Tenants {
		team := c.team(tenant)
		team.Bytes += t.Bytes
		team.PinnedBytes += t.PinnedBytes
	}
	for name, bytes := range scan.PinBytes {
		c.pinBytes[name] += bytes
	}
}

func (c *collection) team(tenant string) *report.Team {
	if c.teams[tenant] == nil {
		c.teams[tenant] = &report.Team{Tenant: tenant}
	}
	return c.teams[tenant]
}

// describeTeams sets the teams and the users' pins of the result.
func (c *collection) describeTeams(result *report.Contents) {
	result.TeamsIncomplete = len(c.missing) > 0
	for _, team := range c.teams {
		team.PinUsedBytes = 0
		team.PinLimitBytes = 0
	}
	limits := make(map[string]dataset.Pin) // the pin with the highest limit in each account
	for _, pin := range c.cfg.Rules.UserPins() {
		if !c.shows(pin.Owner()) {
			continue
		}
		c.team(pin.Owner()).PinUsedBytes += pin.Bytes
		if pin.LimitBytes > limits[pin.Tenant].LimitBytes {
			limits[pin.Tenant] = pin
		}
		if !c.selected.overlaps(pin.Dataset) {
			continue
		}
		result.Pins = append(result.Pins, &report.UserPin{
			Uri: dataset.URI(pin.Dataset), Tenant: pin.Owner(), Bytes: pin.Bytes,
			CachedBytes: min(c.pinBytes[pin.Name], pin.Bytes), Until: timestamppb.New(pin.Until),
		})
	}
	for _, pin := range limits {
		c.team(pin.Owner()).PinLimitBytes += pin.LimitBytes
	}
	result.Teams = slices.SortedFunc(maps.Values(c.teams), func(a, b *report.Team) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Tenant, b.Tenant))
	})
	slices.SortFunc(result.Pins, func(a, b *report.UserPin) int {
		return cmp.Or(cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Uri, b.Uri))
	})
}

// shows reports whether the caller may see the figures of a tenant.
func (c *collection) shows(tenant string) bool { return c.tenant == "" || c.tenant == tenant }

// usedBy returns Directory.UsedBy, with tenants in place of their names. mountedBy is sorted.
func (c *collection) usedBy(u dataset.DirUsage, mountedBy []string) []string {
	all := slices.Clone(mountedBy)
	hasMountPoint := slices.ContainsFunc(mountedBy, func(name string) bool { return strings.HasPrefix(name, "/") })
	covers := func(ds evict.Dataset) bool { return showsFilesOf(ds, u) }
	for _, tenant := range dataset.LastUsers(c.cfg.Rules.Users(), u.LastRead, covers) {
		isNamed := tenant == dataset.RootTenant && hasMountPoint
		if !isNamed && c.shows(tenant) {
			all = append(all, tenant)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// nameUsers adds the names of local users to the result.
func nameUsers(ctx context.Context, result *report.Contents) {
	var tenants []string
	for _, team := range result.Teams {
		tenants = append(tenants, team.Tenant)
	}
	for _, d := range result.Directories {
		tenants = append(tenants, d.UsedBy...)
	}
	names := lookUpNames(ctx, slices.Compact(slices.Sorted(slices.Values(tenants))))
	for _, team := range result.Teams {
		team.Name = cmp.Or(names[team.Tenant], team.Tenant)
	}
	for _, pin := range result.Pins {
		pin.Name = cmp.Or(names[pin.Tenant], pin.Tenant)
	}
	for _, d := range result.Directories {
		for i, tenant := range d.UsedBy {
			d.UsedBy[i] = cmp.Or(names[tenant], tenant)
		}
	}
}

// lookUpNames returns the login names of those tenants that are known users of this machine. A static binary reads only
// /etc/passwd, so getent finds the users of a directory service.
func lookUpNames(ctx context.Context, tenants []string) map[string]string {
	const prefix = "user/"
	names := make(map[string]string)
	var unknown []string
	for _, tenant := range tenants {
		uid, isUser := strings.CutPrefix(tenant, prefix)
		if !isUser {
			continue
		}
		if account, err := user.LookupId(uid); err == nil {
			names[tenant] = account.Username
		} else {
			unknown = append(unknown, uid)
		}
	}
	if len(unknown) == 0 {
		return names
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	// getent fails if any of the users is unknown, but still prints the others.
	out, _ := exec.CommandContext(ctx, "getent", append([]string{"--", "passwd"}, unknown...)...).Output()
	for line := range strings.Lines(string(out)) {
		if fields := strings.Split(line, ":"); len(fields) > 2 {
			names[prefix+fields[2]] = fields[0]
		}
	}
	return names
}
