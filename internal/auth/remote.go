package auth

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/internal/config"
)

// remoteOptions lists the options that may have any value in a request from the network. An option
// that can name a file, a profile or a program must not be added.
var remoteOptions = []string{
	"addressing", "allowOther", "anonymous", "backgroundFill", "cachePolicy", "consistency", "dirMode",
	"durability", "endpoint", "fileMode", "gid", "originTimeout", "prefetch", "prefetchShards", "proxy", "quota",
	"refuseLocal", "region", "requesterPays", "tarView", "uid", "verifyReads", "writable",
}

// CheckRemoteOptions returns a [config.Error] unless options are safe to accept from a peer or the
// controller: they may repeat the files and the profile that node is configured with, but not select
// others. Call it before [Options], which reads the selected profile.
func CheckRemoteOptions(node config.Config, options map[string]string) error {
	for _, key := range slices.Sorted(maps.Keys(options)) {
		value := options[key]
		var allowed bool
		switch key {
		case "caFile":
			allowed = value == node.CAFile
		case "credentialsFile": // without a profile, it selects the file's default profile
			allowed = value == node.CredentialsFile && options["profile"] == node.Profile
		case "profile":
			allowed = value == node.Profile
		case "snapshot":
			allowed = value == "" || strings.HasPrefix(value, "s3://")
		default:
			allowed = slices.Contains(remoteOptions, key)
		}
		if !allowed {
			return &config.Error{
				What: fmt.Sprintf("nodes do not accept this value of option %q over the network", key),
				Do:   "remove the option, and configure local files and profiles when starting each node",
			}
		}
	}
	return nil
}
