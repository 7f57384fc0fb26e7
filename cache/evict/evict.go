// Package evict implements the cache's eviction policy. [Table.Classify] assigns each object a
// class, [Displaces] compares classes, and a [Selection] orders victims in bounded memory.
//
// Under the [Epoch] policy, cached data stays while its dataset is in use. If every object is read once per epoch, only
// data that was cached at the start of the epoch can be a hit. Replacing that data therefore gains nothing.
//
// The package does no I/O and reads no clock. Callers decide when to evict and remove the data.
package evict

import (
	"bytes"
	"cmp"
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

// compare orders candidates for eviction. The ID breaks ties.
func compare(a, b Candidate) int {
	return cmp.Or(cmp.Compare(a.Class, b.Class), cmp.Compare(a.Rank, b.Rank), cmp.Compare(a.LastUse, b.LastUse),
		bytes.Compare(a.ID[:], b.ID[:]))
}

// Selection picks the objects to drop from a stream of candidates. The zero
// value holds none; use [NewSelection]. It is not safe for concurrent use.
type Selection struct {
	limit int
	best  []Candidate // at most twice the limit
}

// NewSelection returns a Selection that keeps up to limit candidates: those that should be evicted first.
func NewSelection(limit int) *Selection {
	return &Selection{limit: max(1, limit)}
}

// Offer considers one candidate.
func (s *Selection) Offer(c Candidate) {
	if c.InUse || c.Bytes < 0 {
		return
	}
	s.best = append(s.best, c)
	if len(s.best) >= 2*s.limit {
		s.best = s.Victims()
	}
}

// Victims returns the candidates in eviction order and empties the selection.
func (s *Selection) Victims() []Candidate {
	victims := s.best
	s.best = nil
	slices.SortFunc(victims, compare)
	return victims[:min(len(victims), s.limit)]
}

// Shortlist decides how many victims from one sample of the cache are worth evicting, given that the next sample may
// offer better ones. victims must be in eviction order, and the result is a prefix of it.
//
// Shortlist first takes the older half of the best victims, which are those with the lowest class and rank. It then
// adds victims until the total reaches minBytes. Unless urgent is set, it stops at mounted or pinned data (a class
// above [Idle]) if the sample also has data of a lower class.
func Shortlist(victims []Candidate, minBytes int64, urgent bool) []Candidate {
	lowest := 0
	for lowest < len(victims) && victims[lowest].Class == victims[0].Class && victims[lowest].Rank == victims[0].Rank {
		lowest++
	}
	for i, c := range victims {
		enough := 2*i >= lowest && minBytes <= 0
		if enough || (!urgent && c.Class > max(Idle, victims[0].Class)) {
			return victims[:i]
		}
		minBytes -= c.Bytes
	}
	return victims
}
