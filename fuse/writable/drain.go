package writable

import (
	"context"
	"fmt"
	"time"
)

// drainPoll is short so that Drain notices the pause between two files of a save.
const drainPoll = time.Millisecond

// Drain waits until the mount can stop without losing data: every change is stored, and no close,
// fsync or rename is running. The mount must keep serving requests meanwhile. If ctx is done first,
// the error names what is unfinished.
func (f *FS) Drain(ctx context.Context) error {
	ticker := time.NewTicker(drainPoll)
	defer ticker.Stop()
	var waitingFor *node
	for {
		if !f.nodes.state(waitingFor).unsaved() && f.storing.Load() == 0 {
			waitingFor = f.nodes.findUnsaved()
			if waitingFor == nil && f.storing.Load() == 0 {
				return nil
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			n := f.nodes.findUnsaved()
			if n == nil {
				return fmt.Errorf("a close, fsync or rename is running: %w", ctx.Err())
			}
			return fmt.Errorf("%q is not stored: %w", f.nodes.state(n).key, ctx.Err())
		}
	}
}

// findUnsaved returns a node with changes that a restart would lose, or nil.
func (t *table) findUnsaved() *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, n := range t.byID {
		if n.state.unsaved() {
			return n
		}
	}
	return nil
}
