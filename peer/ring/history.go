package ring

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// DefaultHistoryTables is the number of recent placements that a [History] retains by default. It retains up to as many
// older ones. Owners from other placements can still be estimated with [Table.LikelyOwners].
const DefaultHistoryTables = 8

// A History holds the current table and each zone's earlier placements, so that a new owner can fetch from
// earlier owners instead of the origin. It is safe for concurrent use. Lookups neither block nor
// allocate.
type History struct {
	limit int
	clock func() time.Time
	mu    sync.Mutex // serializes calls to Push
	now   atomic.Pointer[historyState]
}

// A historyState is an immutable snapshot of a History.
type historyState struct {
	table   *Table
	earlier map[string][]earlier // by zone, in the order of retain
	since   map[string]time.Time // by zone, when its placement began, less any time for which it applied before
}

// earlier is a past placement with its members resolved against the current table of its zone.
type earlier struct {
	place  *placement
	now    []*Member // by index in place; nil if the member has left
	lasted time.Duration
	ended  time.Time
}

// NewHistory returns a History whose current table is empty. tables is the number of recent placements to retain for
// each zone. Zero means [DefaultHistoryTables].
func NewHistory(tables int) *History {
	if tables <= 0 {
		tables = DefaultHistoryTables
	}
	h := &History{limit: tables, clock: time.Now}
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
	now := h.clock()
	next := &historyState{table: t, earlier: make(map[string][]earlier), since: make(map[string]time.Time)}
	for _, zone := range t.Zones() {
		table := t.Zone(zone)
		list := old.placements(zone, now)
		next.since[zone] = now
		if i := slices.IndexFunc(list, func(e earlier) bool { return e.place.equal(table.place) }); i >= 0 {
			next.since[zone] = now.Add(-list[i].lasted)
			list = slices.Delete(list, i, i+1)
		}
		for _, e := range retain(list, h.limit, now) {
			e.now = make([]*Member, len(e.place.ids))
			for i, id := range e.place.ids {
				e.now[i] = table.byID[id]
			}
			next.earlier[zone] = append(next.earlier[zone], e)
		}
	}
	h.now.Store(next)
}

// placements returns a zone's current placement, as if it ended now, and then the earlier ones.
func (e *historyState) placements(zone string, now time.Time) (list []earlier) {
	if p := e.table.Zone(zone).place; len(p.ids) > 0 {
		list = append(list, earlier{place: p, lasted: now.Sub(e.since[zone]), ended: now})
	}
	return append(list, e.earlier[zone]...)
}

// retain returns the first limit placements of list, and up to as many of the others: those that lasted longest, unless
// their data should have been handed over. An autoscaler's many changes therefore do not displace the placement under
// which the data was cached. retain modifies list.
func retain(list []earlier, limit int, now time.Time) []earlier {
	if len(list) <= limit {
		return list
	}
	older := slices.DeleteFunc(list[limit:], func(e earlier) bool { return !mayStillHold(e.lasted, now.Sub(e.ended)) })
	slices.SortStableFunc(older, func(a, b earlier) int { return cmp.Compare(b.lasted, a.lasted) })
	return list[:limit+min(len(older), limit)]
}

// EarlierOwners appends the distinct past owners of k in a zone to buf, recent ones first. It omits the current owner.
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
