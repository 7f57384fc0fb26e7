package cluster

import (
	"math"
	"time"

	"github.com/shardwell/shardwell/peer/member"
)

// StampsNotBegun is the [member.Member.StampsSince] of a member that supports stamps, but has never used them.
const StampsNotBegun = math.MaxInt64

// StampsSince returns the earliest [member.Member.StampsSince] in the cluster. It is zero while a member lacks support
// for stamps, or none has begun to use them.
func (v *View) StampsSince() time.Time {
	since := v.stampsSince.Load()
	if since == 0 || since == StampsNotBegun {
		return time.Time{}
	}
	return time.Unix(0, since)
}

// StampsMayBegin reports whether all members support stamps, and none has begun to use them.
func (v *View) StampsMayBegin() bool { return v.stampsSince.Load() == StampsNotBegun }

// SupportsStamps reports whether all members support stamps.
func (v *View) SupportsStamps() bool { return v.stampsSince.Load() != 0 }

// StampsChanged returns a channel that receives a value after the result of StampsSince has changed.
func (v *View) StampsChanged() <-chan struct{} { return v.stampsChanged }

func (v *View) updateStamps(members []member.Member) {
	earliest := int64(StampsNotBegun)
	for _, m := range members {
		earliest = min(earliest, m.StampsSince)
	}
	if v.stampsSince.Swap(earliest) == earliest {
		return
	}
	select {
	case v.stampsChanged <- struct{}{}:
	default:
	}
}
