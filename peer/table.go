package peer

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/broadcast"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
)

// historyRing implements Ring with a ring.History.
type historyRing struct {
	history         *ring.History
	geometry        chunk.Geometry
	stripeThreshold int64
}

// RingOf returns a Ring backed by h. Objects of up to stripeThreshold bytes have one owner; all
// nodes must use the same value.
func RingOf(h *ring.History, g chunk.Geometry, stripeThreshold int64) Ring {
	return historyRing{history: h, geometry: g, stripeThreshold: stripeThreshold}
}

func (r historyRing) KeyOfBlocks(obj chunk.Object, id chunk.ObjectID, span chunk.Span) Key {
	return Key(ring.KeyOf(id, obj.Size, r.stripeThreshold, r.geometry.ChunkOf(span.First)))
}

func (r historyRing) KeyOfName(name string) Key { return Key(ring.KeyOfName(name)) }

func (r historyRing) Owners(key Key, buf []string) []string {
	var room [1 + ring.Successors]*ring.Member
	return appendAlive(buf, r.history.Current().Fetchers(ring.Key(key), room[:0]))
}

func (r historyRing) EarlierOwners(key Key, buf []string) []string {
	var room [ring.DefaultHistoryTables + ring.MaxLikelyOwners]*ring.Member
	observed := r.history.EarlierOwners(ring.Key(key), room[:0])
	return appendAlive(buf, r.history.Current().LikelyOwners(ring.Key(key), time.Now(), observed))
}

// appendAlive appends the distinct IDs of the members that are alive.
func appendAlive(buf []string, members []*ring.Member) []string {
	start := len(buf)
	for _, m := range members {
		if m.State == ring.Alive && !slices.Contains(buf[start:], m.ID) {
			buf = append(buf, m.ID)
		}
	}
	return buf
}

// A Directory implements [Members] with a replaceable snapshot. The zero value is empty.
type Directory struct {
	now atomic.Pointer[directoryState]
}

type directoryState struct {
	all       []Member
	byID      map[string]Member
	topology  *broadcast.Topology
	audiences audiences
}

// Set replaces the members with a copy of the argument. Calls must not overlap.
func (d *Directory) Set(members []Member) {
	s := &directoryState{all: append([]Member(nil), members...), byID: make(map[string]Member, len(members))}
	nodes := make([]broadcast.Node, 0, len(members))
	for _, m := range members {
		s.byID[m.ID] = m
		nodes = append(nodes, broadcast.Node{ID: m.ID, Zone: m.Zone, Rack: m.Rack})
	}
	s.topology = broadcast.NewTopology(nodes)
	if old := d.now.Load(); old != nil {
		s.audiences = old.audiences
	}
	s.audiences = s.audiences.next(members, time.Now())
	d.now.Store(s)
}

// Lookup implements [Members].
func (d *Directory) Lookup(id string) (Member, bool) {
	s := d.now.Load()
	if s == nil {
		return Member{}, false
	}
	m, ok := s.byID[id]
	return m, ok
}

// All implements [Members]. The caller must not modify the result.
func (d *Directory) All() []Member {
	s := d.now.Load()
	if s == nil {
		return nil
	}
	return s.all
}

// Topology implements [Members]. The relays are the members that use the key's dataset if self is one of
// them and their set has settled, and otherwise all members.
func (d *Directory) Topology(self string, b objstore.Bucket, key string) *broadcast.Topology {
	s := d.now.Load()
	if s == nil {
		return broadcast.NewTopology(nil)
	}
	reads, count := s.audiences.readers(self, b, key, time.Now())
	if reads == nil {
		return s.topology
	}
	return s.topology.Among(reads, count)
}

// Reachable returns this node and the members that are alive.
func Reachable(group []member.Member) []Member {
	out := make([]Member, 0, len(group))
	for _, m := range group {
		if m.State == member.Alive || m.Self {
			out = append(out, Member{
				ID: m.ID, Addr: m.PeerAddr.String(), Zone: m.Zone, Rack: m.Rack, Datasets: m.Datasets,
			})
		}
	}
	return out
}
