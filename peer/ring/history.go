package ring

import (
	"slices"
	"sync"
	"sync/atomic"
)

// DefaultHistoryTables is the number of earlier placements that a [History] retains by default. Owners from older
// placements can still be estimated with [Table.LikelyOwners].
const DefaultHistoryTables = 8

// A History holds the current table and each zone's earlier placements, so that a new owner can fetch from
// earlier owners instead of the origin. It is safe for concurrent use. Lookups neither block nor
// allocate.
type History struct {
	limit int
	mu    sync.Mutex // serializes calls to Push
	now   atomic.Pointer[historyState]
}

// A historyState is an immutable snapshot of a History.
type historyState struct {
	table   *Table
	earlier map[string][]earlier // by zone, most recent first
}

// earlier is a past placement with its members resolved against the current table of its zone.
type earlier struct {
	place *placement
	now   []*Member // by index in place; nil if the member has left
}

// NewHistory returns a History whose current table is empty. tables is the number of earlier placements to retain for
// each zone. Zero means [DefaultHistoryTables].
func NewHistory(tables int) *History {
	if tables <= 0 {
		tables = DefaultHistoryTables
	}
	h := &History{limit: tables}
	empty, _ := Build(nil, nil) // cannot fail without members
	h.now.Store(&historyState{table: empty})
	return h
}

// Current returns the current table.
func (h *History) Current() *Table { return h.now.Load().table }

// Push makes t the current table. Equal placements are retained only once.
func (h *History) Push(t *Table) {
	h.mu.Lock()
	defer h.mu.Unlock()
	old := h.now.Load()
	next := &historyState{table: t, earlier: make(map[string][]earlier)}
	for _, zone := range t.Zones() {
		next.earlier[zone] = old.placementsBefore(t.Zone(zone), zone, h.limit)
	}
	h.now.Store(next)
}

// placementsBefore returns up to limit placements that a zone has had and that differ from its next table, t.
func (e *historyState) placementsBefore(t *Table, zone string, limit int) (list []earlier) {
	var places []*placement
	add := func(p *placement) {
		if len(p.ids) > 0 && !p.equal(t.place) && !slices.ContainsFunc(places, p.equal) {
			places = append(places, p)
		}
	}
	add(e.table.Zone(zone).place)
	for _, old := range e.earlier[zone] {
		add(old.place)
	}
	for _, p := range places[:min(len(places), limit)] {
		old := earlier{place: p, now: make([]*Member, len(p.ids))}
		for i, id := range p.ids {
			old.now[i] = t.byID[id]
		}
		list = append(list, old)
	}
	return list
}

// EarlierOwners appends the distinct past owners of k in a zone to buf, most recent first. It omits the current owner.
// If a past owner has left the cluster, it appends the first live successor instead, because that member served k while
// the owner was absent.
func (h *History) EarlierOwners(zone string, k Key, buf []*Member) []*Member {
	e := h.now.Load()
	table := e.table.Zone(zone)
	present := table.Owner(k)
	part := k.Partition()
	start := len(buf)
next:
	for _, old := range e.earlier[zone] {
		m := old.now[old.place.owner[part]]
		if m == nil && present != nil {
			m = table.standIn(k)
		}
		if m == nil || m == present {
			continue
		}
		for _, seen := range buf[start:] {
			if seen == m {
				continue next
			}
		}
		buf = append(buf, m)
	}
	return buf
}
