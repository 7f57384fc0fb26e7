package node

import (
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/peer/member"
)

// zoneFile holds the zone in which the node last ran.
const zoneFile = "zone"

// resolveZone returns the saved zone in place of [config.LastZone]. It saves and returns any other configured zone.
func (n *Node) resolveZone() string {
	zone := n.cfg.Zone
	if zone == config.LastZone {
		saved, err := n.disks.ReadState(zoneFile, member.MaxZoneBytes)
		if err != nil {
			n.log.Warn("the last zone is unknown; running without a zone until the next restart", "error", err)
			return ""
		}
		zone = string(saved)
	}
	if err := n.disks.WriteState(zoneFile, []byte(zone)); err != nil { // also if unchanged, for a new disk
		n.log.Warn("cannot save the zone", "error", err)
	}
	return zone
}
