// Package replicated replicates small maps to every cluster member without all-to-all calls.
//
// A member forwards each change to at most six neighbors, which forward it if it is new to them.
// Failed deliveries are retried, and new neighbors exchange their whole state. Connected members
// therefore converge, an idle cluster sends nothing, and the cost per member does not depend on
// the size of the cluster.
//
// The maps are eventually consistent. Do not base authorization on them.
package replicated

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/anypb"
)

// ErrFull reports that unexpired entries have used up Config.MaxEntries.
var ErrFull = errors.New("table is full")

// An Entry is a key of a [Map] and its value. If two entries have the same key, the higher Version wins. If the
// versions are equal, the longer TTL wins. Writers of different values must use different versions.
type Entry[K comparable, V any] struct {
	Key     K
	Value   V
	Version int64
	TTL     time.Duration // lifetime that the writer requested; zero deletes the key
	Expires time.Time     // on the local clock; set by the map

	// item is Key and Value as their writer encoded them. Members forward and save it unchanged, so
	// that fields of a newer version survive the passage through an older one.
	item *anypb.Any
}

// Live reports whether the entry is unexpired at the given time.
func (e Entry[K, V]) Live(now time.Time) bool { return e.Expires.After(now) }

func (e Entry[K, V]) compare(other Entry[K, V]) int {
	return cmp.Or(cmp.Compare(e.Version, other.Version), cmp.Compare(e.TTL, other.TTL))
}

// Config configures a [Map]. Name and Codec must be the same on all members. The limits may differ, but a member
// neither stores nor forwards entries that exceed its own limits.
type Config[K comparable, V any] struct {
	Name  string
	Codec Codec[K, V]

	// MaxEntries bounds the map. Expired entries remain as tombstones until their space is needed,
	// so that a member returning from a partition cannot revive a deleted key.
	MaxEntries int

	// Weight, if set, returns how much a value counts toward MaxEntries; by default, each counts as 1. Use it to bound
	// the memory of a map whose entries vary in size, for example because they contain names that tenants choose.
	Weight func(V) int

	// State, if set, saves the map across restarts, in a file named after the map. Failures are logged to Logger.
	State  StateStore
	Logger *slog.Logger

	// IsLease, if set, reports whether an entry is a lease, meaning that its writer keeps renewing it. When the map is
	// loaded after a restart, each lease that had not expired when saved gets half of its TTL again. This gives the
	// writer time to restart too.
	IsLease func(Entry[K, V]) bool

	// OnChange, if set, is called with entries received from other members after they are stored.
	// Calls may be concurrent and may use the map.
	OnChange func([]Entry[K, V])
}

// A Map is a replicated last-writer-wins map with expiring entries. It is safe for concurrent use,
// and sends updates while [Map.Run] runs.
type Map[K comparable, V any] struct {
	cfg     Config[K, V]
	overlay *Overlay
	wake    chan struct{} // asks Run to start sends

	unsaved atomic.Bool
	saveMu  sync.Mutex // taken before mu
	savedAt time.Time

	mu        sync.Mutex
	entries   map[K]Entry[K, V]
	used      int                 // sum of the entries' weights
	links     map[string]*link[K] // by neighbor
	delivered chan struct{}       // closed and replaced when a send ends

	// For CatchUp, and also guarded by mu.
	created     time.Time
	linkedAt    time.Time // when this process first had a neighbor, or zero
	solitary    bool      // the node never had a neighbor, or has outlasted all others; saved
	hasReceived bool      // another member has sent entries to this process
}

// NewMap returns a map with the entries in cfg.State, if any, and registers it with the overlay.
func NewMap[K comparable, V any](overlay *Overlay, cfg Config[K, V]) *Map[K, V] {
	m := &Map[K, V]{
		cfg: cfg, overlay: overlay,
		entries: make(map[K]Entry[K, V]), links: make(map[string]*link[K]),
		wake: make(chan struct{}, 1), delivered: make(chan struct{}), savedAt: time.Now(),
		created: time.Now(), solitary: true,
	}
	if cfg.State != nil {
		if err := m.load(); err != nil {
			cfg.Logger.Warn("ignoring unreadable replicated state", "file", cfg.Name, "error", err)
		}
	}
	overlay.register(cfg.Name, m)
	return m
}

// Get returns the entry for key, which may be expired, or the zero Entry.
func (m *Map[K, V]) Get(key K) Entry[K, V] {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.entries[key]
}

// Entries returns all entries, including expired ones, in no particular order.
func (m *Map[K, V]) Entries() []Entry[K, V] {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.AppendSeq(make([]Entry[K, V], 0, len(m.entries)), maps.Values(m.entries))
}

// Set stores entries and queues them for the other members. It stores either all entries or none. It returns [ErrFull]
// if they do not fit, and another error if an entry cannot be encoded.
//
// If necessary, Set raises an entry's Version so that it exceeds the version being replaced. If many members write the
// same value, leave Version zero, so that their writes get equal versions and spread as one update. In all other cases,
// set Version to the current time.
func (m *Map[K, V]) Set(entries ...Entry[K, V]) error {
	entries = slices.Clone(entries)
	for i, e := range entries {
		item, err := m.cfg.Codec.encode(e.Key, e.Value)
		if err != nil {
			return fmt.Errorf("encode an entry of map %s: %w", m.cfg.Name, err)
		}
		entries[i].item = item
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if !m.reserve(entries, now) {
		return ErrFull
	}
	for _, e := range entries {
		e.Version = max(e.Version, m.entries[e.Key].Version+1)
		e.Expires = now.Add(e.TTL)
		m.store(e)
	}
	m.signal()
	return nil
}

// weight returns the number of entries that e counts as toward Config.MaxEntries, or 0 for the zero Entry.
func (m *Map[K, V]) weight(e Entry[K, V]) int {
	switch {
	case e.item == nil:
		return 0
	case m.cfg.Weight == nil:
		return 1
	}
	return m.cfg.Weight(e.Value)
}

// growth returns the weight that storing e would add. The caller holds m.mu.
func (m *Map[K, V]) growth(e Entry[K, V]) int { return m.weight(e) - m.weight(m.entries[e.Key]) }

// fits reports whether there is space for e. The caller holds m.mu.
func (m *Map[K, V]) fits(e Entry[K, V]) bool { return m.used+m.growth(e) <= m.cfg.MaxEntries }

// store adds e and queues it for every neighbor. The caller holds m.mu.
func (m *Map[K, V]) store(e Entry[K, V]) {
	m.used += m.growth(e)
	m.entries[e.Key] = e
	m.unsaved.Store(true)
	for _, l := range m.links {
		l.pending[e.Key] = struct{}{}
	}
}

// reserve drops the oldest tombstones if the new keys among entries need their space, and reports
// whether all keys fit. The caller holds m.mu.
func (m *Map[K, V]) reserve(entries []Entry[K, V], now time.Time) bool {
	excess := m.used - m.cfg.MaxEntries
	written := make(map[K]bool, len(entries))
	for _, e := range entries {
		if !written[e.Key] {
			excess += m.growth(e)
		}
		written[e.Key] = true
	}
	if excess <= 0 {
		return true
	}
	var expired []Entry[K, V]
	for _, e := range m.entries {
		if !e.Live(now) && !written[e.Key] {
			expired = append(expired, e)
		}
	}
	slices.SortFunc(expired, func(a, b Entry[K, V]) int { return a.Expires.Compare(b.Expires) })
	for _, e := range expired {
		if excess <= -m.cfg.MaxEntries/8 { // an extra eighth amortizes the scan
			break
		}
		excess -= m.weight(e)
		m.used -= m.weight(e)
		delete(m.entries, e.Key)
		for _, l := range m.links {
			delete(l.pending, e.Key)
		}
	}
	return excess <= 0
}

func (m *Map[K, V]) signal() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}
