// Package evict implements the cache's eviction policy. [Table.Classify] assigns each object a
// class, [Displaces] compares classes, and a [Selection] orders victims in bounded memory.
//
// Under the [Epoch] policy, cached data stays while its dataset is in use. When every object is
// read once per epoch, hits cannot exceed the data cached at the start of the epoch, so never
// evicting is optimal.
//
// The package does no I/O and reads no clock. Callers decide when to evict and remove the data.
package evict

import (
	"slices"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Candidate is one object on a disk or in memory.
type Candidate struct {
	ID      chunk.ObjectID
	Class   Class
	Rank    int64 // from [Table.Classify]; lowest is evicted first
	LastUse int64 // Unix nanoseconds
	Bytes   int64 // freed by eviction
	InUse   bool
	Object  *chunk.Object // for the caller's use; may be nil
}

// before reports whether a is evicted before b. The ID breaks ties.
func (a Candidate) before(b Candidate) bool {
	if a.Class != b.Class {
		return a.Class < b.Class
	}
	if a.Rank != b.Rank {
		return a.Rank < b.Rank
	}
	if a.LastUse != b.LastUse {
		return a.LastUse < b.LastUse
	}
	return string(a.ID[:]) < string(b.ID[:])
}

// Selection picks the objects to drop from a stream of candidates. The zero
// value holds none; use [NewSelection]. It is not safe for concurrent use.
type Selection struct {
	limit int
	heap  []Candidate // the root is the last to be evicted
}

// NewSelection returns a Selection that keeps the best limit victims.
func NewSelection(limit int) *Selection {
	return &Selection{limit: max(1, limit)}
}

// Offer considers one candidate.
func (s *Selection) Offer(c Candidate) {
	switch {
	case c.InUse || c.Bytes < 0:
	case len(s.heap) < s.limit:
		s.heap = append(s.heap, c)
		s.up(len(s.heap) - 1)
	case c.before(s.heap[0]):
		s.heap[0] = c
		s.down(0)
	}
}

// Victims returns the candidates in eviction order and empties the selection.
func (s *Selection) Victims() []Candidate {
	victims := s.heap
	s.heap = nil
	slices.SortFunc(victims, func(a, b Candidate) int {
		switch {
		case a.before(b):
			return -1
		case b.before(a):
			return 1
		}
		return 0
	})
	return victims
}

// Shortlist returns the part of a sample's victims, which are in eviction order, to evict before taking
// another sample. That is the older half of the lowest class and rank, and further victims until minBytes
// are freed. Unless urgent is set, mounted data never follows a lower class: the next sample may have more
// of the lower class.
func Shortlist(victims []Candidate, minBytes int64, urgent bool) []Candidate {
	lowest := 0
	for lowest < len(victims) && victims[lowest].Class == victims[0].Class && victims[lowest].Rank == victims[0].Rank {
		lowest++
	}
	for i, c := range victims {
		enough := 2*i >= lowest && minBytes <= 0
		if enough || !urgent && c.Class > max(Idle, victims[0].Class) {
			return victims[:i]
		}
		minBytes -= c.Bytes
	}
	return victims
}

func (s *Selection) up(i int) {
	for i > 0 {
		parent := (i - 1) / 2
		if !s.heap[parent].before(s.heap[i]) {
			return
		}
		s.heap[parent], s.heap[i] = s.heap[i], s.heap[parent]
		i = parent
	}
}

func (s *Selection) down(i int) {
	for {
		child := 2*i + 1
		if child >= len(s.heap) {
			return
		}
		if r := child + 1; r < len(s.heap) && s.heap[child].before(s.heap[r]) {
			child = r
		}
		if !s.heap[i].before(s.heap[child]) {
			return
		}
		s.heap[i], s.heap[child] = s.heap[child], s.heap[i]
		i = child
	}
}
