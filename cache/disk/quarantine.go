package disk

import (
	"fmt"
	"os"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// The quarantine keeps the first damaged files for inspection.
const (
	maxQuarantined  = 32
	quarantineShare = 64 // after the first file, they take at most 1/64 of the capacity
)

// quarantineBlock saves a damaged block.
func (d *Dir) quarantineBlock(id chunk.ObjectID, block uint32, p []byte) {
	need := Amount{Bytes: d.space.allocation().Round(int64(len(p))), Inodes: 1}
	if !d.roomToQuarantine() {
		return
	}
	if _, reject := d.space.reserve(need, true); reject != nil {
		return
	}
	defer d.space.unreserve(need, true)
	name := d.store.path(quarantineName, fmt.Sprintf("%v.%d", id, block))
	out, err := d.fs.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err == nil {
		_, err = out.WriteAt(p, 0)
		out.Close()
	}
	if err != nil {
		d.log.Debug("cannot quarantine damaged block", "name", name, "error", err)
	}
	d.measureOwnFile(name)
}

// quarantineSidecar moves an object's sidecar to the quarantine and reports success.
func (d *Dir) quarantineSidecar(id chunk.ObjectID) bool {
	name := d.store.path(quarantineName, id.String()+metaSuffix)
	if !d.roomToQuarantine() || d.fs.Rename(d.store.metaPath(id), name) != nil {
		return false
	}
	d.measureOwnFile(name)
	return true
}

// roomToQuarantine claims a quarantine slot and reports success.
func (d *Dir) roomToQuarantine() bool {
	d.space.mu.Lock()
	blocks := d.space.capacity() / quarantineShare / d.cfg.Geometry.BlockBytes
	d.space.mu.Unlock()
	return d.quarantined.Add(1) <= min(max(1, blocks), maxQuarantined)
}
