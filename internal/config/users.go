package config

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// AllowsUser reports whether the local user uid may use the node.
func (c Config) AllowsUser(uid uint32) bool {
	return slices.Contains(c.AllowUsers, "*") || slices.Contains(c.AllowUsers, fmt.Sprint(uid))
}

// checkUsers validates the options for local users. It refuses the features that trust every local user.
func checkUsers(c Config) *problem {
	if c.UserPinPercent < 0 || c.UserPinPercent > 100 {
		what := fmt.Sprintf("%d is not between 0 and 100", c.UserPinPercent)
		return &problem{[]string{"user-pin-percent"}, what, "give a percentage"}
	}
	if p := checkTeams(c); p != nil || len(c.AllowUsers) == 0 {
		return p
	}
	// Names are not accepted, because a static binary cannot resolve those of a directory service.
	for option, entries := range map[string][]string{
		"allow-users": c.AllowUsers, "allow-writable": c.AllowWritable,
		"allow-node-identity": c.AllowNodeIdentity, "allow-node-writes": c.AllowNodeWrites,
	} {
		for _, entry := range entries {
			user := entry
			if strings.HasPrefix(option, "allow-node-") {
				user, _, _ = strings.Cut(entry, "=")
			}
			uid, _ := strconv.ParseUint(user, 10, 32)
			if user != "*" && user != fmt.Sprint(uid) {
				what := fmt.Sprintf("%q is not a user ID", user)
				return &problem{[]string{option}, what, "use * or the output of `id -u NAME`"}
			}
		}
	}
	isOn := func(addr string) bool { return addr != "" && addr != "off" }
	switch {
	case c.Insecure:
		return &problem{[]string{"allow-users", "insecure"}, "any user could join the cluster", "use --secret-file"}
	case isOn(c.PprofBind):
		return &problem{[]string{"allow-users", "pprof-bind"}, "any user could profile the node", "remove --pprof-bind"}
	case isOn(c.ConsoleBind) && c.ConsolePasswordFile == "":
		return &problem{
			[]string{"allow-users", "console-bind"},
			"any user could see the datasets of all users in the console",
			"set --console-password-file",
		}
	}
	return nil
}
