package cache

import (
	"slices"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxRanges bounds a rangeQueue. It exceeds the number of tensors in a checkpoint shard.
const maxRanges = 4096

// A rangeQueue is a FIFO queue of disjoint block ranges. The zero value is empty.
type rangeQueue struct {
	spans  []chunk.Span
	latest chunk.Span // the latest range added, including blocks that have left the queue
}

func (q *rangeQueue) empty() bool       { return len(q.spans) == 0 }
func (q *rangeQueue) front() chunk.Span { return q.spans[0] }

// add appends the blocks of s that are not queued. If s continues the previous range, as a
// readahead window does when it slides, only its new blocks are added.
func (q *rangeQueue) add(s chunk.Span) {
	if end := q.latest.End(); q.latest.Contains(s.First) {
		q.latest = between(s.First, max(end, s.End()))
		s = between(end, s.End())
	} else {
		q.latest = s
	}
	if s.Count == 0 {
		return
	}
	added := rangeQueue{spans: []chunk.Span{s}}
	for _, queued := range q.spans {
		added.remove(queued)
	}
	for _, s := range added.spans {
		if n := len(q.spans); n > 0 && q.spans[n-1].End() == s.First {
			q.spans[n-1].Count += s.Count
		} else if n < maxRanges {
			q.spans = append(q.spans, s)
		}
	}
}

// remove deletes the blocks of s.
func (q *rangeQueue) remove(s chunk.Span) {
	for i, r := range slices.Backward(q.spans) {
		if overlap(r, s) {
			rest := []chunk.Span{between(r.First, s.First), between(s.End(), r.End())}
			rest = slices.DeleteFunc(rest, func(s chunk.Span) bool { return s.Count == 0 })
			q.spans = slices.Replace(q.spans, i, i+1, rest...)
		}
	}
}

// pushFront puts disjoint spans at the front of the queue.
func (q *rangeQueue) pushFront(spans ...chunk.Span) {
	for _, s := range spans {
		q.remove(s)
	}
	q.spans = slices.Insert(q.spans, 0, spans...)
	q.spans = q.spans[:min(len(q.spans), maxRanges)]
}

// seek finds a range that overlaps s and moves its blocks from s onwards to the front. It reports
// whether there is such a range.
func (q *rangeQueue) seek(s chunk.Span) bool {
	i := slices.IndexFunc(q.spans, func(r chunk.Span) bool { return overlap(r, s) })
	if i >= 0 {
		q.pushFront(between(max(s.First, q.spans[i].First), q.spans[i].End()))
	}
	return i >= 0
}

func overlap(a, b chunk.Span) bool { return a.First < b.End() && b.First < a.End() }
