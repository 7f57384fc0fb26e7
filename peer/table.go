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
	zone            string
	geometry        chunk.Geometry
	stripeThreshold int64
}

// RingOf returns a Ring, backed by h, for a node in the given zone. An object of up to stripeThreshold bytes has one
// owner for all its chunks. All nodes must use the same threshold.
func RingOf(h *ring.History, zone string, g chunk.Geometry, stripeThreshold int64) Ring {
	return historyRing{history: h, zone: zone, geometry: g, stripeThreshold: stripeThreshold}
}

func (r historyRing) KeyOfBlocks(obj chunk.Object, id chunk.ObjectID, span chunk.Span) Key {
	return Key(ring.KeyOf(id, obj.Size, r.stripeThreshold, r.geometry.ChunkOf(span.First)))
}

func (r historyRing) KeyOfName(name string) Key { return Key(ring.KeyOfName(name)) }

func (r historyRing) NameOwners(key Key, buf []string) []string {
	var room [1 + ring.Successors]*ring.Member
	return appendAlive(buf, r.history.Current().Fetchers(ring.Key(key), room[:0]))
}

func (r historyRing) Owners(key Key, buf []string) []string {
	var room [1 + ring.Successors]*ring.Member
	table := r.history.Current().Serving(r.zone, ring.Key(key))
	return appendAlive(buf, table.Fetchers(ring.Key(key), room[:0]))
}

func (r historyRing) RemoteOwners(key Key, buf []string) []string {
	cluster := r.history.Current()
	zones := cluster.Zones()
	for i := range zones {
		first := int(key % Key(len(zones))) // spreads the load
		table := cluster.Zone(zones[(first+i)%len(zones)])
		if table != cluster.Serving(r.zone, ring.Key(key)) {
			members := table.Fetchers(ring.Key(key), nil)
			buf = appendAlive(buf, members[:min(len(members), 2)])
		}
	}
	return buf
}

func (r historyRing) EarlierOwners(key Key, buf []string) []string {
	var room [2*ring.DefaultHistoryTables + ring.MaxLikelyOwners]*ring.Member
	observed := r.history.EarlierOwners(r.zone, ring.Key(key), room[:0])
	return appendAlive(buf, r.history.Current().Zone(r.zone).LikelyOwners(ring.Key(key), time.Now(), observed))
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

// A Directory implements [Members] with a member list that [Directory.Set] replaces. The zero value is empty.
type Directory struct {
	now atomic.Pointer[directoryState]
}

type directoryState struct {
	all       []Member
	byID      map[string]Member
	zones     map[string]*broadcast.Topology
	audiences audiences
}

// Set replaces the members with a copy of the argument. Calls must not overlap.
func (d *Directory) Set(members []Member) {
	s := &directoryState{all: append([]Member(nil), members...), byID: make(map[string]Member, len(members))}
	nodes := make(map[string][]broadcast.Node)
	for _, m := range members {
		s.byID[m.ID] = m
		nodes[m.Zone] = append(nodes[m.Zone], broadcast.Node{ID: m.ID, Rack: m.Rack})
	}
	s.zones = make(map[string]*broadcast.Topology, len(nodes))
	for zone := range nodes {
		s.zones[zone] = broadcast.NewTopology(nodes[zone])
	}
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

// ZoneSize implements [Members].
func (d *Directory) ZoneSize(self string) int { return max(1, d.now.Load().zoneOf(self).Len()) }

// zoneOf returns the topology of a member's zone. s may be nil.
func (s *directoryState) zoneOf(id string) *broadcast.Topology {
	if s != nil {
		if m, ok := s.byID[id]; ok {
			return s.zones[m.Zone]
		}
	}
	return broadcast.NewTopology(nil)
}

// Topology implements [Members]. Normally, a member can be a relay only if it uses the dataset that contains key. There
// are two exceptions, in which every member of the zone can be a relay: self does not use the dataset, or the set of
// members that use the dataset is still changing.
func (d *Directory) Topology(self string, b objstore.Bucket, key string) *broadcast.Topology {
	s := d.now.Load()
	if s == nil {
		return broadcast.NewTopology(nil)
	}
	reads, count := s.audiences.readers(self, b, key, time.Now())
	if reads == nil {
		return s.zoneOf(self)
	}
	return s.zoneOf(self).Among(reads, count)
}

// Reachable returns the members of group that are alive. It always includes this node.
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
