package manifest

import (
	"cmp"
	"iter"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A Change describes one key in two listings. Old is zero if the object was added, and New is zero
// if it was removed.
type Change struct{ Old, New objstore.Info }

// Key returns the key of the changed object.
func (c Change) Key() string { return cmp.Or(c.New.Key, c.Old.Key) }

// Kind returns "added", "removed" or "modified".
func (c Change) Kind() string {
	switch {
	case c.Old.Key == "":
		return "added"
	case c.New.Key == "":
		return "removed"
	}
	return "modified"
}

// Diff compares two sorted sequences and yields the added, removed and modified objects in key order. An object is
// unchanged if it has the same size and [chunk.ContentTag], so that its cached data remains valid.
func Diff(before, after Entries) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		for c, err := range join(before, after) {
			if (err != nil || !sameContent(c.Old, c.New)) && !yield(c, err) {
				return
			}
		}
	}
}

func sameContent(a, b objstore.Info) bool {
	return a.Key == b.Key && a.Size == b.Size && chunk.ContentTag(a.ETag) == chunk.ContentTag(b.ETag)
}

// join is a full outer join of two sorted sequences by key.
func join(before, after Entries) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		nextOld, stopOld := iter.Pull2(before)
		defer stopOld()
		nextNew, stopNew := iter.Pull2(after)
		defer stopNew()
		a, errA, okA := nextOld()
		b, errB, okB := nextNew()
		for okA || okB {
			if err := cmp.Or(errA, errB); err != nil {
				yield(Change{}, err)
				return
			}
			takeOld, takeNew := okA && (!okB || a.Key <= b.Key), okB && (!okA || b.Key <= a.Key)
			var c Change
			if takeOld {
				c.Old = a
				a, errA, okA = nextOld()
			}
			if takeNew {
				c.New = b
				b, errB, okB = nextNew()
			}
			if !yield(c, nil) {
				return
			}
		}
	}
}
