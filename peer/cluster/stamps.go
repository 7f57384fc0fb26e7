package cluster

import (
	"time"

	"github.com/shardwell/shardwell/peer/member"
)

// StampsSince returns the earliest [member.Member.StampsSince] in the cluster.
func (v *View) StampsSince() time.Time { return time.Unix(0, v.stampsSince.Load()) }

// StampsChanged returns a channel that receives a value after the result of StampsSince has changed.
func (v *View) StampsChanged() <-chan struct{} { return v.stampsChanged }

func (v *View) updateStamps(members []member.Member) {
	var earliest int64
	for _, m := range members {
		if m.StampsSince != 0 && (earliest == 0 || m.StampsSince < earliest) {
			earliest = m.StampsSince
		}
	}
	if v.stampsSince.Swap(earliest) == earliest {
		return
	}
	select {
	case v.stampsChanged <- struct{}{}:
	default:
	}
}
