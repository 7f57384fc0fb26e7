// Package evict implements the cache's eviction policy. [Table.Classify] assigns each object a
// class, and a [Selection] collects candidates in bounded memory. [NewDemand] says what new data may replace, and
// [Demand.Plan] puts the victims in order.
//
// Under the [Epoch] policy, cached data stays while its dataset is in use. If every object is read once per epoch, only
// data that was cached at the start of the epoch can be a hit. Replacing that data therefore gains nothing. A mount
// can outlast many jobs, however. Its data therefore gives way once it has been unread for a fixed time, or for as long
// as other data took to be downloaded three times; see [History] and docs/design/retention.md.
//
// The package does no I/O and reads no clock. Callers decide when to evict and remove the data.
package evict

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A Mark says why an object was cached, if no program has read it since.
type Mark uint8

// The marks. Their values are stored on disk.
const (
	Unmarked     Mark = iota
	UnreadSave        // a program wrote it
	UnreadRepeat      // it replaced mounted data, after repeated downloads
	NumMarks
)

// Candidate is one object on a disk or in memory.
type Candidate struct {
	ID      chunk.ObjectID
	Class   Class
	Mark    Mark
	Rank    int64 // from [Table.Classify]
	LastUse int64 // Unix nanoseconds
	Bytes   int64 // freed by eviction
	InUse   bool
	Taken   bool          // the caller has tried to evict it
	Object  *chunk.Object // for the caller's use; may be nil
	Holder  Holder        // of Protected data; zero if unknown
	Surplus bool          // it is Pinned, but the pins no longer fit and cannot become complete
}

// A Holder is a tenant, with the bytes of pinned and protected data that it has on this node.
type Holder struct {
	Tenant string
	Bytes  int64
}

// usedAt returns when the object was last read, or when its dataset was last mounted if that is later.
func (c *Candidate) usedAt() int64 { return max(c.Rank, c.LastUse) }

// compare orders candidates for eviction. The ID breaks ties.
func compare(a, b Candidate) int {
	return cmp.Or(cmp.Compare(a.Class, b.Class), cmp.Compare(a.usedAt(), b.usedAt()),
		cmp.Compare(a.LastUse, b.LastUse), bytes.Compare(a.ID[:], b.ID[:]))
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
