package prefetch

import "github.com/shardwell/shardwell/fuse/prefetch/pace"

// A reader that takes the first columns of a table one after another may want all of them. Its lookahead is at most
// 1/columnShare of the size of the columns that it has started to read.
const columnShare = 6

// A tablePolicy serves a query of a Parquet file. While the query may be selecting columns, its streams end with
// those columns and its waits start no download.
type tablePolicy struct{}

func (t tablePolicy) lookahead(p position) lookahead {
	g := p.guessByStart()
	if p.carried > 0 {
		g.burst = pace.LoaderBurst
	}
	if t.readsAll(p.reading) {
		return p.clipUnlessOwned(p.paced(g))
	}
	g.possible = 0
	l := p.clip(p.paced(g))
	columns := p.layout.predictor
	if columns != nil && columns.columns > 1 && p.stream.fromStart() && p.speculates() {
		next := p.stream.next
		distance := p.meter.Distance(p.path, 0)
		l.local = span{off: next, n: min(distance, p.size-next, columns.selected/columnShare)}
	}
	return l
}

func (t tablePolicy) waitUse(r *reading) waitUse {
	if t.readsAll(r) {
		return countNow
	}
	return countLater
}

// readsAll reports whether the query has read the preceding file in full, or most columns of this one.
func (tablePolicy) readsAll(r *reading) bool {
	return r.carried > 0 || (r.layout.predictor != nil && r.layout.predictor.readsMostColumns())
}
