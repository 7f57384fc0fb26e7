package writable

import (
	"context"

	"golang.org/x/time/rate"
)

const (
	// nodeBytes approximates the memory of a node, including its slot.
	nodeBytes = slotBytes + 1<<10
	// prunesPerSecond bounds the work for a mount whose nodes are all in use.
	prunesPerSecond = 10
)

// admit charges a new node to the budget and reports whether it fits. Well before the limit, it
// starts pruning. It requires t.mu.
func (t *table) admit() bool {
	used := int64(len(t.byID)) * nodeBytes
	if !t.cfg.Inodes.Fits(used) {
		select {
		case t.crowded <- struct{}{}:
		default:
		}
	}
	return t.cfg.Inodes.Set(used + nodeBytes)
}

// prune makes the kernel forget unused nodes whenever the table is crowded. The kernel would
// otherwise keep them until the machine is short of memory.
func (f *FS) prune(ctx context.Context) {
	for limit := rate.NewLimiter(prunesPerSecond, 1); limit.Wait(ctx) == nil; {
		select {
		case <-f.nodes.crowded:
		case <-f.cfg.Inodes.Crowded():
		case <-ctx.Done():
			return
		}
		if err := f.cfg.Prune(); err != nil {
			f.cfg.Logger.Debug("cannot free unused inodes", "error", err)
		}
	}
}
