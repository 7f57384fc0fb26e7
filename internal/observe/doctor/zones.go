package doctor

import (
	"maps"
	"slices"

	"github.com/shardwell/shardwell/internal/report"
)

// checkZones warns of members without a zone and of zones without a live owner, if there are several zones.
func checkZones(r *checklist, members []*report.Member) {
	names := make(map[string][]string)
	hasOwner := make(map[string]bool)
	for _, m := range members {
		if m.State == "alive" {
			names[m.Zone] = append(names[m.Zone], m.Name)
			hasOwner[m.Zone] = hasOwner[m.Zone] || m.OwnedShare > 0
		}
	}
	if len(names) < 2 {
		return
	}
	for _, zone := range slices.Sorted(maps.Keys(names)) {
		if zone == "" {
			r.warn("zones", "nodes without a zone count as a zone of their own: %s", nameSome(names[zone])).
				fix("set --zone, or label the Kubernetes nodes and restart their Shardwell Pods")
		} else if !hasOwner[zone] {
			r.warn("zones", "zone %q has no live owner, so the reads of %s cross zones", zone, nameSome(names[zone])).
				fix("run a node with a cache disk and without --no-owner in that zone")
		}
	}
}
