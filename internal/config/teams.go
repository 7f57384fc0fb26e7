package config

import (
	"errors"
	"fmt"
	"os/user"
	"slices"
	"strconv"
	"strings"
)

// A Team is a Unix group whose members own their pins together.
type Team struct {
	GID        uint32
	PinPercent int // the part of a zone's cache that it may pin; -1 means Config.UserPinPercent
}

// Tenant returns the name under which the team owns pins.
func (t Team) Tenant() string { return fmt.Sprint("group/", t.GID) }

func (t Team) String() string {
	if t.PinPercent < 0 {
		return fmt.Sprint(t.GID)
	}
	return fmt.Sprintf("%d=%d", t.GID, t.PinPercent)
}

// UnmarshalText parses GROUP or GROUP=PERCENT.
func (t *Team) UnmarshalText(text []byte) error {
	id, share, hasShare := strings.Cut(string(text), "=")
	gid, err := GroupID(id)
	if err != nil {
		return fmt.Errorf("has an unknown group: %w", err)
	}
	percent := -1
	if hasShare {
		percent, err = strconv.Atoi(strings.TrimSuffix(share, "%"))
		if err != nil || percent < 0 || percent > 100 {
			return errors.New("has a percentage that is not between 0 and 100")
		}
	}
	*t = Team{GID: gid, PinPercent: percent}
	return nil
}

// GroupID returns the ID of a group that is given by its ID or by its name in /etc/group. A static binary cannot
// resolve the names of a directory service.
func GroupID(name string) (uint32, error) {
	if gid, err := strconv.ParseUint(name, 10, 32); err == nil {
		return uint32(gid), nil
	}
	group, err := user.LookupGroup(strings.TrimPrefix(name, "@")) // as du shows it
	if err != nil {
		return 0, fmt.Errorf("%q is not in /etc/group; use the number that `getent group NAME` prints", name)
	}
	gid, err := strconv.ParseUint(group.Gid, 10, 32)
	return uint32(gid), err
}

// TeamsOf returns the tenants of the teams among a user's groups. The team of the primary group comes first, and the
// others follow in the order of the configuration.
func (c Config) TeamsOf(primary uint32, others []int) (tenants []string) {
	for _, team := range c.Teams {
		if team.GID == primary {
			tenants = slices.Insert(tenants, 0, team.Tenant())
		} else if slices.Contains(others, int(team.GID)) {
			tenants = append(tenants, team.Tenant())
		}
	}
	return tenants
}

// TeamPinPercents returns the part of a zone's cache that each team may pin, by tenant.
func (c Config) TeamPinPercents() map[string]int64 {
	percents := make(map[string]int64)
	for _, team := range c.Teams {
		percents[team.Tenant()] = int64(team.PinPercent)
		if team.PinPercent < 0 {
			percents[team.Tenant()] = int64(c.UserPinPercent)
		}
	}
	return percents
}

func checkTeams(c Config) *problem {
	switch {
	case len(c.TeamPinPercents()) < len(c.Teams):
		return &problem{[]string{"team"}, "a group is listed twice", "keep one entry"}
	case len(c.Teams) > 0 && len(c.AllowUsers) == 0:
		return &problem{[]string{"team"}, "teams need local users", "set --allow-users"}
	}
	return nil
}
