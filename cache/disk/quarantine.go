package disk

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// The quarantine keeps the first damaged files for inspection.
const (
	maxQuarantined  = 32
	quarantineShare = 64 // after the first file, they take at most 1/64 of the capacity
)

// quarantineBlock saves a damaged block.
func (d *Dir) quarantineBlock(id chunk.ObjectID, block uint32, p []byte) {
	if !d.roomToQuarantine() {
		return
	}
	name := d.store.path(quarantineName, fmt.Sprintf("%v.%d", id, block))
	out, err := d.fs.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err == nil {
		_, err = out.WriteAt(p, 0)
		out.Close()
	}
	if err != nil {
		d.log.Debug("cannot quarantine damaged block", "name", name, "error", err)
	}
}

// quarantineSidecar moves an object's sidecar to the quarantine, if that has room.
func (d *Dir) quarantineSidecar(id chunk.ObjectID) {
	if d.roomToQuarantine() {
		name := d.store.path(quarantineName, id.String()+metaSuffix)
		_ = d.fs.Rename(d.store.metaPath(id), name) // otherwise the caller unlinks it
	}
}

// countQuarantined counts the files that earlier runs have left.
func (d *Dir) countQuarantined() {
	dir, err := d.fs.OpenFile(d.store.path(quarantineName), os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return
	}
	defer dir.Close()
	names, _ := dir.Names(maxQuarantined) // the names before an error are still valid
	d.quarantined.Store(int64(len(names)))
}

// roomToQuarantine takes a quarantine slot and reports success.
func (d *Dir) roomToQuarantine() bool {
	blocks := d.space.read().capacity.Bytes / quarantineShare / d.cfg.Geometry.BlockBytes
	return d.quarantined.Add(1) <= min(max(1, blocks), maxQuarantined)
}
