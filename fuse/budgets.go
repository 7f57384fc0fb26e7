package fuse

import (
	"github.com/shardwell/shardwell/fuse/budget"
	"github.com/shardwell/shardwell/fuse/prefetch/nextfile"
)

// handleBytes approximates the memory of an open file, including its state in the cache.
const handleBytes = 2 << 10

// Budgets bounds the memory that applications can make a node allocate across all of its mounts.
// With the zero value, only the per-mount limits apply.
type Budgets struct {
	handles  *budget.Pool // open files, and the open directories of writable mounts
	inodes   *budget.Pool // of writable mounts
	requests *budget.Pool // requests in progress, including the data of writes
	names    *budget.Pool // known entries and visited directories of read-only mounts
	listings *budget.Pool // their listings in progress
	hints    *budget.Pool // missing names, skipped keys, scheduled refreshes and predicted sequences
	layouts  *budget.Pool
	plans    *nextfile.Budget
}

// NewBudgets returns budgets for a node with a memory limit of the given number of bytes. Open
// files and names get the largest parts, because exhausting them fails a call, while exhausting the
// others only reduces performance.
func NewBudgets(memory int64) Budgets {
	return Budgets{
		handles:  budget.NewPool(memory / 4),
		inodes:   budget.NewPool(memory / 8),
		requests: budget.NewPool(memory / 8),
		names:    budget.NewPool(memory / 2),
		listings: budget.NewPool(memory / 8),
		hints:    budget.NewPool(memory / 16),
		layouts:  budget.NewPool(memory / 16),
		plans:    nextfile.NewBudget(int(memory / 16)),
	}
}

// WithUnlimitedNames returns b for a trusted mount. Names are freed only at unmount, so a limit on
// them is also a limit on the size of the dataset.
func (b Budgets) WithUnlimitedNames() Budgets {
	b.names = nil
	return b
}
