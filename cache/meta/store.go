package meta

import (
	"slices"
	"sync"

	"github.com/dgraph-io/ristretto/v2"
)

// A store is a size-limited set of responses that may evict at any time. Unlike ristretto itself,
// it is safe to use during and after close.
type store struct {
	mu sync.RWMutex
	r  *ristretto.Cache[string, *response] // nil when closed
}

func (s *store) open(maxBytes int64) error {
	r, err := ristretto.NewCache(&ristretto.Config[string, *response]{
		NumCounters: max(10_000, maxBytes/100), // several counters per small response
		MaxCost:     maxBytes,
		BufferItems: 64,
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
	if resp := s.last(r); resp != nil && !resp.invalidated {
		return resp
	}
	return nil
}

// last is like get but includes invalidated responses.
func (s *store) last(r request) *response {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.r == nil {
		return nil
	}
	resp, _ := s.r.Get(r.key())
	if resp == nil || resp.request != r { // ristretto compares only hashes
		return nil
	}
	return resp
}

// set stores responses. Those that are admitted are visible when set returns.
func (s *store) set(all ...*response) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.r == nil {
		return
	}
	for batch := range slices.Chunk(all, 1024) { // ristretto drops sets when its buffer is full
		for _, resp := range batch {
			s.r.Set(resp.request.key(), resp, resp.cost())
		}
		s.r.Wait()
	}
}

// invalidate marks the matching responses and returns their number. It may overwrite a concurrent
// set, which costs one more fetch.
func (s *store) invalidate(match func(*response) bool) int {
	found := s.filter(match)
	for i, resp := range found {
		marked := *resp // responses are immutable
		marked.invalidated = true
		found[i] = &marked
	}
	s.set(found...)
	return len(found)
}

// drop invalidates the response to one request, if there is one.
func (s *store) drop(r request) {
	resp := s.get(r)
	if resp == nil {
		return
	}
	marked := *resp // responses are immutable
	marked.invalidated = true
	s.set(&marked)
}

// filter returns the valid responses that match.
func (s *store) filter(match func(*response) bool) (found []*response) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.r == nil {
		return nil
	}
	s.r.Wait() // flush buffered sets
	s.r.IterValues(func(resp *response) bool {
		if !resp.invalidated && match(resp) {
			found = append(found, resp)
		}
		return false
	})
	return found
}
