package prefetch

import "slices"

// The workers of a DataLoader share their sampler's plan, and each reads a batch of consecutive names. They are then
// hundreds of names apart, so a plan follows each of them.
const (
	maxRuns = 64 // workers of one loader
	// minRunLength keeps out the readers that take names in turn, and happen to open a few in order.
	minRunLength = 4
	// maxRunAge is the number of opens after which a run that has not advanced is dropped.
	maxRunAge = 1024
)

// A run is a series of opens at consecutive indexes of a plan.
type run struct {
	next   int // index after the last open
	length int
	at     int // value of runs.opens at that open
}

// runs holds the latest runs of a plan. The zero value is empty.
type runs struct {
	list  []run // the most recent last
	opens int
}

// opened records an open of the name at index.
func (rs *runs) opened(index int) {
	rs.opens++
	current := run{next: index + 1, length: 1, at: rs.opens}
	rs.list = slices.DeleteFunc(rs.list, func(r run) bool {
		if r.next == index {
			current.length += r.length
		}
		return r.next == index || rs.opens-r.at > maxRunAge
	})
	if len(rs.list) == maxRuns {
		rs.list = slices.Delete(rs.list, 0, 1)
	}
	rs.list = append(rs.list, current)
}

// positions returns the next index of each run that is long enough.
func (rs *runs) positions() (indexes []int) {
	for _, r := range rs.list {
		if r.length >= minRunLength {
			indexes = append(indexes, r.next)
		}
	}
	slices.Sort(indexes)
	return indexes
}
