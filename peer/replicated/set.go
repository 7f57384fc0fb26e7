package replicated

import (
	"context"
	"sync"
	"time"

	"github.com/shardwell/shardwell/peer/replicated/replicatedpb"
)

const (
	// LeaseTTL is how long a key stays in a [Set] after all its holders have crashed.
	LeaseTTL = 10 * time.Minute
	// ReleaseGrace is enough time for a release to reach all members and for another holder's
	// renewal to follow it.
	ReleaseGrace = 3 * time.Second
	// NameBytes is a value for Config.EntryBytes that ordinary endpoints, buckets and keys stay below.
	NameBytes = 256
)

// A Lease is an element of a [Set].
type Lease[K comparable] = Entry[K, struct{}]

// A Set is a replicated set that contains each key for as long as some member holds it.
//
// A key has one lease, however many members hold it, and any holder renews a lease that is half
// used. Releasing a key shortens the lease, which prompts the remaining holders to renew it.
// Holding a key that is already leased sends nothing.
type Set[K comparable] struct {
	leases *Map[K, struct{}]

	mu   sync.Mutex
	held map[K]int // local reference counts
}

// NewSet returns an empty set of at most maxKeys keys, of which long ones count by their [Set.Weight].
// It calls onChange after it receives updates.
func NewSet[K comparable](
	overlay *Overlay, name string, codec Codec[K, struct{}], maxKeys int, onChange func(),
) *Set[K] {
	s := &Set[K]{held: make(map[K]int)}
	s.leases = NewMap(overlay, Config[K, struct{}]{
		Name:       name,
		Codec:      codec,
		MaxEntries: maxKeys,
		EntryBytes: NameBytes,
		OnChange: func([]Lease[K]) {
			s.renewAll()
			onChange()
		},
	})
	return s
}

// Hold adds key until the matching Release. If it returns [ErrFull], the key is still held and
// joins the set when there is space.
func (s *Set[K]) Hold(key K) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held[key]++
	return s.renew(key)
}

// Release undoes one Hold. Unless another member holds key, it leaves the set after grace, which
// should be [ReleaseGrace], or zero for a key that has a single holder.
func (s *Set[K]) Release(key K, grace time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held[key]--
	if s.held[key] <= 0 {
		delete(s.held, key)
		_ = s.leases.Set(Lease[K]{Key: key, TTL: grace}) // fails only if key is not in the set
	}
}

// Weight returns how often key counts against the limit of the set: once, and once more for each
// [NameBytes] of its encoding.
func (s *Set[K]) Weight(key K) int {
	item := s.leases.Get(key).item
	if item == nil {
		item, _ = s.leases.cfg.Codec.encode(key, struct{}{}) // Hold reports the error
	}
	return s.leases.weight(Lease[K]{item: item})
}

// Leases returns all leases, including expired ones.
func (s *Set[K]) Leases() []Lease[K] { return s.leases.Entries() }

// Save returns all leases for a later [Set.Restore].
func (s *Set[K]) Save() *replicatedpb.Entries { return s.leases.Save() }

// Restore is like [Map.Restore]. Keys that were held when the leases were saved stay in the set for
// half of LeaseTTL, so that their holders can restart too. If an entry is malformed, it loads none and
// returns an error.
func (s *Set[K]) Restore(saved *replicatedpb.Entries) error {
	leases, err := s.leases.decodeEntries(saved)
	if err != nil {
		return err
	}
	for i, l := range leases {
		if l.Live(saved.GetTime().AsTime()) && l.TTL == LeaseTTL {
			leases[i].Expires = time.Now().Add(LeaseTTL / 2)
		}
	}
	s.leases.restore(leases)
	return nil
}

// Flush is like [Map.Flush].
func (s *Set[K]) Flush(ctx context.Context, timeout time.Duration) { s.leases.Flush(ctx, timeout) }

// Run renews leases and sends updates until ctx is done.
func (s *Set[K]) Run(ctx context.Context) {
	var replication sync.WaitGroup
	defer replication.Wait()
	replication.Go(func() { s.leases.Run(ctx) })
	ticker := time.NewTicker(LeaseTTL / 20)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			s.renewAll()
		case <-ctx.Done():
			return
		}
	}
}

func (s *Set[K]) renewAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range s.held {
		_ = s.renew(key) // Hold has reported a full set
	}
}

func (s *Set[K]) renew(key K) error {
	if time.Until(s.leases.Get(key).Expires) > LeaseTTL/2 {
		return nil
	}
	return s.leases.Set(Lease[K]{Key: key, TTL: LeaseTTL})
}
