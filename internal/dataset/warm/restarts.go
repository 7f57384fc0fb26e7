package warm

import (
	"slices"
	"time"

	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/peer/ring"
)

// restartingHolder returns the ID of a restarting member that explains the failed check o, or "" if
// the copy is really missing.
//
// A restart explains the failure in two cases. Either the part's holder did not answer and is not known to have failed,
// or the part was assigned to a substitute because its holder has announced a restart.
func (z *zonePass) restartingHolder(o outcome) string {
	expected := func(m *ring.Member) bool { return z.expected[m.ID] }
	holders := []string{o.member}
	if !z.target.EveryNode {
		obj := z.objects.at(int(o.part.object))
		key := z.layout.Key(obj, obj.ID(), o.part.chunk)
		holders = dataset.Holders(z.ring.Zone(z.zone), key, z.replicas(), expected)
		if o.member == unassigned && len(holders) < z.replicas() {
			return ""
		}
	}
	if slices.Contains(holders, o.member) {
		if o.reason == pull.NodeLost && z.expected[o.member] {
			return o.member
		}
		return ""
	}
	for _, id := range holders {
		if z.ring.Member(id).State == ring.Restarting {
			return id
		}
	}
	return ""
}

// absences holds the time at which each restarting member was first missed.
type absences map[string]time.Time

// oldest returns the earliest time in a, or now.
func (a absences) oldest() time.Time {
	oldest := time.Now()
	for _, since := range a {
		if since.Before(oldest) {
			oldest = since
		}
	}
	return oldest
}
