package disk

import (
	"encoding/binary"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxInlineBytes is the size of the largest object that is stored in its sidecar. Mounts do not use
// passthrough up to this size, so such an object needs no data file of its own.
const maxInlineBytes = 256 << 10

// storesInline reports whether a new object is stored in its sidecar.
func storesInline(obj chunk.Object, g chunk.Geometry) bool {
	return obj.Size <= min(maxInlineBytes, g.BlockBytes)
}

// inlineData presents the end of a sidecar as the object's data file. The sidecar's owner closes it
// and accounts for its space.
type inlineData struct {
	FSFile
	offset int64
}

func (d inlineData) ReadAt(p []byte, off int64) (int, error) {
	return d.FSFile.ReadAt(p, d.offset+off)
}

func (d inlineData) WriteAt(p []byte, off int64) (int, error) {
	return d.FSFile.WriteAt(p, d.offset+off)
}

func (d inlineData) Punch(off, n int64) error { return d.FSFile.Punch(d.offset+off, n) }

func (d inlineData) Close() error { return nil }

// statData describes an object's data, given the description of its sidecar.
func (l layout) statData(data FSFile, meta FileStat) (FileStat, error) {
	if l.inline() {
		return FileStat{Size: meta.Size - l.data, Inode: meta.Inode}, nil
	}
	return data.Stat()
}

// inlineBlock returns the block in the content of a sidecar with inline data, or false if it is absent or damaged.
func inlineBlock(sidecar []byte, l layout) (chunk.Block, bool) {
	b := chunk.Block{Data: sidecar[l.data:l.end], CRC: binary.LittleEndian.Uint32(sidecar[l.sums:])}
	return b, sidecar[l.bits]&1 != 0 && b.CRC != 0 && chunk.Checksum(b.Data) == b.CRC
}
