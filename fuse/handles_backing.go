package fuse

import (
	"os"

	"github.com/shardwell/shardwell/fuse/writable"
)

// chooseBacking decides whether h uses passthrough. ino describes the other handles of its node, and must not change
// meanwhile. If they have a backing file, chooseBacking sets h.Backing and h.Direct. If h should be the first to use
// one, it returns that file for registerBacking.
func (t *handleTable) chooseBacking(h *handle, ino inode) (_ PassthroughResult, unregistered *os.File) {
	if ino.backing == 0 && !t.conn.Features.Passthrough.Load() {
		return PassthroughOff, nil
	}
	if ino.backing == 0 && (h.buffered || h.object.Size <= maxSmallFileBytes) {
		return PassthroughSmall, nil
	}
	h.Backing = ino.backing
	file, ok := h.backing()
	switch {
	case ino.backing != 0 && ok:
		return PassthroughUsed, nil
	case ino.backing != 0:
		h.Direct = true
		return PassthroughBroken, nil
	case !ok:
		return PassthroughIncomplete, nil
	case ino.handles > 0:
		return PassthroughCachedOpen, nil
	case h.isCurrent != nil && writable.MayChangeInPlace(file, h.object.Size):
		return PassthroughSmall, nil
	}
	return PassthroughUsed, file
}

// registerBacking passes file to the kernel and sets h.Backing. t.backingMu must be held.
func (t *handleTable) registerBacking(h *handle, file *os.File) PassthroughResult {
	var err error
	h.Backing, err = t.conn.OpenBacking(file)
	if err != nil {
		t.errs.warn("kernel refused passthrough", "object", h.key, "error", err)
		return PassthroughRefused
	}
	t.state.BackingOpened(h.Backing)
	return PassthroughUsed
}

// dropWithBacking deletes h from the handover state, and closes the backing ID of which it was the last user.
func (t *handleTable) dropWithBacking(h *handle, id int32) {
	t.backingMu.Lock()
	defer t.backingMu.Unlock()
	// In this order, a crash neither leaks the backing ID nor leaves a handle that refers to a closed one.
	t.state.ClosingBacking(id)
	t.state.Drop(h.FH)
	if err := t.conn.CloseBacking(id); err != nil {
		t.errs.warn("cannot unregister passthrough file", "object", h.key, "error", err)
	}
	t.state.ClosingBacking(0)
	t.stats.OpenBacking.Add(-1)
}

// backingIDs returns the backing IDs in use.
func (t *handleTable) backingIDs() map[int32]bool {
	used := make(map[int32]bool)
	for h := range t.all {
		used[h.Backing] = true
	}
	return used
}
