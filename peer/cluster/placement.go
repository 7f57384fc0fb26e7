package cluster

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
)

// standInSuccessors is the number of successors that may have cached an owner's data during its
// absence.
const standInSuccessors = 2

// Placement implements [peer.Ring]. In addition to current owners it tracks the nodes that may
// still hold a key's data, so that a ring change causes no origin reads.
type Placement struct {
	peer.Ring
	self            string
	zone            string
	geometry        chunk.Geometry
	stripeThreshold int64
	grace           time.Duration
	history         *ring.History
	changedAt       atomic.Int64  // last change of the zone's members, in Unix nanoseconds
	members         []ring.Member // of the current table; accessed only by update
}

func newPlacement(self, zone string, g chunk.Geometry, stripeThreshold int64, grace time.Duration) *Placement {
	h := ring.NewHistory(0)
	return &Placement{
		Ring:            peer.RingOf(h, zone, g, stripeThreshold),
		self:            self,
		zone:            zone,
		geometry:        g,
		stripeThreshold: stripeThreshold,
		grace:           grace,
		history:         h,
	}
}

// Zone returns this node's zone.
func (p *Placement) Zone() string { return p.zone }

// ReadsFrom reports whether this node reads chunks from the owners in the given zone. It uses other zones only if its
// own zone has no live owner.
func (p *Placement) ReadsFrom(zone string) bool {
	return zone == p.zone || p.history.Current().UsesOtherZones(p.zone)
}

// History returns the current and recent ring tables.
func (p *Placement) History() *ring.History { return p.history }

// update builds the table for the given members, unless they differ from the last ones only in fields
// that do not affect it. Calls must not overlap.
func (p *Placement) update(all []member.Member) error {
	list := make([]ring.Member, 0, len(all))
	for _, m := range all {
		r := ring.Member{
			ID: m.ID, Zone: m.Zone, Rack: m.Rack, Weight: m.Weight, NoOwner: m.NoOwner || m.Draining,
			FirstJoined: m.FirstJoined, Started: m.Started, Draining: m.Draining,
		}
		if m.State != member.Alive {
			r.State = ring.Restarting
		}
		list = append(list, r)
	}
	if slices.Equal(list, p.members) {
		return nil
	}
	before := p.history.Current()
	t, err := ring.Build(before, list)
	if err != nil {
		return err
	}
	p.members = list
	p.history.Push(t)
	if t.Zone(p.zone) != before.Zone(p.zone) {
		p.changedAt.Store(time.Now().UnixNano())
	}
	return nil
}

// EarlierOwners implements [peer.Ring]. Shortly after a membership change, it also appends the current owner and its
// first two successors, except for this node. The successors may have cached data while the owner was unavailable.
func (p *Placement) EarlierOwners(key peer.Key, buf []string) []string {
	buf = p.Ring.EarlierOwners(key, buf)
	if time.Since(time.Unix(0, p.changedAt.Load())) > 2*p.grace {
		return buf
	}
	owners := p.Owners(key, nil)
	for _, id := range owners[:min(len(owners), 1+standInSuccessors)] {
		if id != p.self && !slices.Contains(buf, id) {
			buf = append(buf, id)
		}
	}
	return buf
}

// OwnsPartOf reports whether this node owns any chunk of obj. A chunk also counts if this node serves it while the real
// owner restarts. The expected running time is at most linear in the number of members, however large obj is.
func (p *Placement) OwnsPartOf(obj chunk.Object, id chunk.ObjectID) bool {
	t := p.history.Current().Zone(p.zone)
	self := t.Member(p.self)
	if self == nil || self.NoOwner {
		return false
	}
	chunks := p.geometry.Chunks(obj.Size)
	if obj.Size <= p.stripeThreshold {
		chunks = 1
	}
	for i := range chunks {
		if m := t.Acting(ring.KeyOf(id, obj.Size, p.stripeThreshold, i)); m != nil && m.ID == p.self {
			return true
		}
	}
	return false
}
