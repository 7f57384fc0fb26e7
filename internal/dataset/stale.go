package dataset

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/replicated"
)

const (
	// The table may have one entry per heapPerStaleVersion bytes of heap, up to maxStaleVersions. An entry takes at
	// most 1 KiB. Versions that do not fit are left to normal eviction.
	heapPerStaleVersion = 32 << 10
	maxStaleVersions    = 32 << 10
	// staleTTL is finite because an overwritten object can be restored with the same ETag.
	staleTTL = 10 * time.Minute
	// minStaleDelay lets a member whose readers need a version renew it several times before another drops it.
	minStaleDelay = 5 * time.Second
)

type staleEntry = replicated.Entry[chunk.ObjectID, chunk.Object]

// StaleVersions tracks overwritten object versions across the cluster. The cache evicts such versions first. It also
// deletes them after a delay that lets the metadata in this node's mounts expire, and that readers on any node extend.
// The caller must start Run.
type StaleVersions struct {
	versions *replicated.Map[chunk.ObjectID, chunk.Object]
	limit    int // entries
	// history outlasts the entries of versions, because a cached listing can be older than staleTTL.
	history *lru.Cache[chunk.ObjectID, time.Time]

	mu       sync.Mutex
	markedAt map[chunk.ObjectID]time.Time // versions that are not dropped yet
}

// NewStaleVersions returns an empty table that takes at most 1/32 of heapBytes.
func NewStaleVersions(overlay *replicated.Overlay, heapBytes int64) *StaleVersions {
	s := &StaleVersions{
		limit:    int(min(heapBytes/heapPerStaleVersion, maxStaleVersions)),
		markedAt: make(map[chunk.ObjectID]time.Time),
	}
	s.history, _ = lru.New[chunk.ObjectID, time.Time](max(1, s.limit)) // fails only for a size below 1
	s.versions = replicated.NewMap(overlay, replicated.Config[chunk.ObjectID, chunk.Object]{
		Name:       "staleVersions",
		Codec:      staleCodec,
		MaxEntries: s.limit,
		Weight:     func(obj chunk.Object) int { return 1 + len(obj.AppendBinary(nil))/nameBytesPerSlot },
		OnChange:   s.schedule,
	})
	return s
}

// Add marks versions as overwritten on all members. It does not block.
func (s *StaleVersions) Add(objects []chunk.Object) {
	for _, obj := range objects { // a version that was restored can still be in the table
		s.history.Add(obj.ID(), time.Now())
	}
	s.mark(objects, func(id chunk.ObjectID) bool { return !s.contains(id) })
}

// Renew restarts the delay on all members for those of the objects that are overwritten versions. A member whose
// readers depend on other members must call it about once a second. It does not block.
func (s *StaleVersions) Renew(objects []chunk.Object) { s.mark(objects, s.contains) }

// ReplacedAt returns when this member last learned that obj was overwritten or deleted. It returns the zero time if it
// has not, or if many other versions have been replaced since.
func (s *StaleVersions) ReplacedAt(obj chunk.Object) time.Time {
	at, _ := s.history.Peek(obj.ID())
	return at
}

// Keys returns the keys of the versions that this member has not dropped yet.
func (s *StaleVersions) Keys() map[string]bool {
	s.mu.Lock()
	ids := slices.Collect(maps.Keys(s.markedAt))
	s.mu.Unlock()
	keys := make(map[string]bool, len(ids))
	for _, id := range ids {
		keys[s.versions.Get(id).Value.Key] = true
	}
	return keys
}

// mark starts the delay of the selected objects on all members.
func (s *StaleVersions) mark(objects []chunk.Object, selects func(chunk.ObjectID) bool) {
	var entries []staleEntry
	for _, obj := range objects {
		if id := obj.ID(); selects(id) {
			entries = append(entries, staleEntry{Key: id, Value: obj, TTL: staleTTL, Expires: time.Now().Add(staleTTL)})
		}
	}
	_ = s.versions.Set(entries...) // see maxStaleVersions
	s.schedule(entries)
}

// Replaced marks the given versions of objects in b as overwritten on all members. It does not block.
func (s *StaleVersions) Replaced(b objstore.Bucket, old []objstore.Info) {
	versions := make([]chunk.Object, len(old))
	for i, info := range old {
		versions[i] = b.Object(info)
	}
	s.Add(versions)
}

func (s *StaleVersions) contains(id chunk.ObjectID) bool { return s.versions.Get(id).Live(time.Now()) }

func (s *StaleVersions) schedule(entries []staleEntry) {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range entries {
		if !e.Live(now) {
			continue
		}
		s.history.Add(e.Key, now)
		if len(s.markedAt) < s.limit {
			s.markedAt[e.Key] = now
		}
	}
}

// Run replicates the table and drops overwritten versions from the local cache until ctx is done. The delay function
// returns the longest metadata TTL of the local mounts, and drop removes a version from the local cache.
func (s *StaleVersions) Run(ctx context.Context, delay func() time.Duration, drop func(chunk.Object)) {
	defer backoff.Every(ctx, time.Second, func(context.Context) {
		cutoff := time.Now().Add(-min(max(delay(), minStaleDelay), staleTTL))
		for _, id := range s.takeMarkedBy(cutoff) {
			if e := s.versions.Get(id); e.Key == id {
				drop(e.Value)
			}
		}
	})()
	s.versions.Run(ctx)
}

func (s *StaleVersions) takeMarkedBy(cutoff time.Time) (ids []chunk.ObjectID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, at := range s.markedAt {
		if !at.After(cutoff) {
			ids = append(ids, id)
			delete(s.markedAt, id)
		}
	}
	return ids
}
