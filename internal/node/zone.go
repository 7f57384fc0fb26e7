package node

import (
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/peer/member"
)

// zoneFile holds the zone in which the node last ran.
const zoneFile = "zone"

// resolveZone returns the saved zone in place of [config.LastZone]. It saves and returns any other configured zone.
func (n *Node) resolveZone() string {
	saved, err := n.disks.ReadState(zoneFile, member.MaxZoneBytes)
	if n.cfg.Zone == config.LastZone {
		if err != nil {
			n.log.Warn("the last zone is unknown; running without a zone until the next restart", "error", err)
			return ""
		}
		return string(saved)
	}
	if n.cfg.Zone != string(saved) {
		if err := n.disks.WriteState(zoneFile, []byte(n.cfg.Zone)); err != nil {
			n.log.Warn("cannot save the zone", "error", err)
		}
	}
	return n.cfg.Zone
}
