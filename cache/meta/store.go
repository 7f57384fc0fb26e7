package meta

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/dgraph-io/ristretto/v2"
)

// A full store frees 1/evictionDivisor of its size at once, because the search for victims visits every entry.
const evictionDivisor = 16

// A store is a size-limited set of responses that evicts the least recently used ones. Unlike ristretto itself,
// it is safe to use during and after close.
type store struct {
	uses atomic.Int64 // counts lookups and insertions

	mu sync.RWMutex
	r  *ristretto.Cache[string, *entry] // nil when closed
}

type entry struct {
	*response
	lastUse     atomic.Int64 // a value of store.uses
	invalidated atomic.Bool  // the response is kept only to detect replaced versions
}

func (s *store) open(maxBytes int64) error {
	r, err := ristretto.NewCache(&ristretto.Config[string, *entry]{
		NumCounters:        10_000, // few, because makeRoom chooses the victims
		MaxCost:            maxBytes,
		BufferItems:        64,
		IgnoreInternalCost: true, // part of responseBytes
	})
	s.r = r
	return err
}

func (s *store) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.r != nil {
		s.r.Close()
		s.r = nil
	}
}

// get returns the valid response to a request, or nil.
func (s *store) get(r request) *response {
	e := s.find(r)
	if e == nil || e.invalidated.Load() {
		return nil
	}
	e.lastUse.Store(s.uses.Add(1))
	return e.response
}

// last is like get but includes invalidated responses.
func (s *store) last(r request) *response {
	if e := s.find(r); e != nil {
		return e.response
	}
	return nil
}

func (s *store) find(r request) *entry {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.r == nil {
		return nil
	}
	e, _ := s.r.Get(r.key())
	if e == nil || e.request != r { // ristretto compares only hashes
		return nil
	}
	return e
}

// set stores a response, unless it is larger than the store. Calls must not overlap.
func (s *store) set(resp *response) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.r == nil {
		return
	}
	s.makeRoom(resp.cost())
	e := &entry{response: resp}
	e.lastUse.Store(s.uses.Add(1))
	s.r.Set(resp.request.key(), e, resp.cost())
	s.r.Wait()
}

// makeRoom evicts entries if a response of the given cost does not fit. Ristretto would instead refuse the response in
// favor of those that were once popular, however long ago they expired. The caller holds s.mu for reading.
func (s *store) makeRoom(cost int64) {
	free := s.r.RemainingCost()
	if cost <= free || cost > s.r.MaxCost() {
		return
	}
	type victim struct {
		*response
		lastUse int64 // a copy, which cannot change during the sort
	}
	var victims []victim
	s.r.IterValues(func(e *entry) bool {
		victims = append(victims, victim{e.response, e.lastUse.Load()})
		return false
	})
	slices.SortFunc(victims, func(a, b victim) int { return cmp.Compare(a.lastUse, b.lastUse) })
	wanted := max(cost, s.r.MaxCost()/evictionDivisor)
	for i := 0; i < len(victims) && free < wanted; i++ {
		s.r.Del(victims[i].request.key())
		free += victims[i].cost()
	}
	s.r.Wait() // ristretto drops a set while its buffer is full
}

// invalidate marks the matching responses and returns their number.
func (s *store) invalidate(match func(*response) bool) (count int) {
	s.eachValid(match, func(e *entry) {
		e.invalidated.Store(true)
		count++
	})
	return count
}

// drop invalidates the response to one request, if there is one.
func (s *store) drop(r request) {
	if e := s.find(r); e != nil {
		e.invalidated.Store(true)
	}
}

// filter returns the valid responses that match.
func (s *store) filter(match func(*response) bool) (found []*response) {
	s.eachValid(match, func(e *entry) { found = append(found, e.response) })
	return found
}

func (s *store) eachValid(match func(*response) bool, visit func(*entry)) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.r == nil {
		return
	}
	s.r.IterValues(func(e *entry) bool {
		if !e.invalidated.Load() && match(e.response) {
			visit(e)
		}
		return false
	})
}
