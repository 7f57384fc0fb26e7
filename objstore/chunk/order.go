package chunk

// A Level ranks fetches to prevent deadlock. A fetch waits only for fetches of a strictly lower level, so waits cannot
// form a cycle even if nodes disagree about membership. Package peer assigns the levels above LevelOwner.
type Level uint32

const (
	// LevelOrigin is the level of a fetch that is reading the origin.
	LevelOrigin Level = iota
	// LevelOwner is the level of a fetch that cannot cause a fetch on another node.
	LevelOwner
)

// A Priority orders fetches that compete for bandwidth. Lower values go first.
type Priority uint8

// The priorities, most urgent first.
const (
	Demand    Priority = iota // a reader is blocked on the data
	Readahead                 // predicted reads of an open file
	Prefetch                  // a file that is expected to be opened
	Bulk                      // warm-up and rebalancing
)
