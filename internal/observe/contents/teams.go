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
		if !c.shows(tenant) {
			continue
		}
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
	c.describeLimits()
	for _, pin := range c.cfg.Rules.UserPins() {
		if !c.shows(pin.Tenant) || !c.selected.overlaps(pin.Dataset) {
			continue
		}
		result.Pins = append(result.Pins, &report.UserPin{
			Uri: dataset.URI(pin.Dataset), Tenant: pin.Owner(), Bytes: pin.ListedBytes(),
			CachedBytes: min(c.pinBytes[pin.Name], pin.ListedBytes()), Until: timestamppb.New(pin.Until),
		})
	}
	result.Teams = slices.SortedFunc(maps.Values(c.teams), func(a, b *report.Team) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Tenant, b.Tenant))
	})
	slices.SortFunc(result.Pins, func(a, b *report.UserPin) int {
		return cmp.Or(cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Uri, b.Uri))
	})
}

// describeLimits sets the use and the limit of each owner's pins, summed over the zones in which it has any. For a user
// or team without pins, it sets the limit in this node's zone.
func (c *collection) describeLimits() {
	zones := make(map[string][]string) // by owner
	for _, pin := range c.cfg.Rules.UserPins() {
		if c.shows(pin.Tenant) && !slices.Contains(zones[pin.Tenant], pin.LimitZone) {
			zones[pin.Tenant] = append(zones[pin.Tenant], pin.LimitZone)
		}
	}
	for _, owner := range c.possibleOwners() {
		if zones[owner] == nil {
			zones[owner] = []string{c.cfg.Zone}
		}
	}
	for owner, ownZones := range zones {
		team := c.team(owner)
		team.PinUsedBytes = 0
		team.PinLimitBytes = 0
		for _, zone := range ownZones {
			account := c.cfg.Rules.PinAccount(owner, zone)
			team.PinUsedBytes += account.UsedBytes
			team.PinLimitBytes += account.LimitBytes
		}
	}
}

// possibleOwners returns the users and teams in the result that would own a new pin. Only a user's own request shows
// the user's groups, so the administrator sees the limits of users only while no team has data.
func (c *collection) possibleOwners() []string {
	if len(c.tenantTeams) > 0 {
		return c.tenantTeams
	}
	var users, teams []string
	for _, tenant := range append(slices.Collect(maps.Keys(c.teams)), c.tenant) {
		if strings.HasPrefix(tenant, "group/") {
			teams = append(teams, tenant)
		} else if strings.HasPrefix(tenant, "user/") && tenant != dataset.RootTenant {
			users = append(users, tenant)
		}
	}
	if len(teams) > 0 {
		return teams
	}
	return users
}

// shows reports whether the caller may see the figures of a tenant.
func (c *collection) shows(tenant string) bool {
	return c.tenant == "" || c.tenant == tenant || slices.Contains(c.tenantTeams, tenant)
}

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
	tenants = slices.Compact(slices.Sorted(slices.Values(tenants)))
	names := lookUpNames(ctx, tenants)
	for _, tenant := range tenants {
		if gid, isTeam := strings.CutPrefix(tenant, "group/"); isTeam {
			if group, err := user.LookupGroupId(gid); err == nil {
				names[tenant] = "@" + group.Name
			}
		}
	}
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
