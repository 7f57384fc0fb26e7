package cache

import (
	"io"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// insertRunBlocks bounds the buffer of Insert.
const insertRunBlocks = 4

// Insert stores one chunk on disk without fetching it. content must hold exactly the bytes of the
// object version. The error is [ErrNoSpace] if the disk does not admit the chunk.
func (f *File) Insert(index uint32, content io.ReaderAt) error {
	o, g := f.obj, f.obj.c.cfg.Geometry
	if o.disk == nil {
		return ErrNoSpace
	}
	span := g.ChunkSpan(o.Size, index)
	buf := make([]byte, min(o.Size, insertRunBlocks*g.BlockBytes))
	var run []chunk.Block
	for b := span.First; b < span.End(); b++ {
		off := int64(b) * g.BlockBytes
		data := buf[int64(len(run))*g.BlockBytes:][:min(g.BlockBytes, o.Size-off)]
		if n, err := content.ReadAt(data, off); n < len(data) {
			return err
		}
		run = append(run, chunk.Block{Index: b, CRC: chunk.Checksum(data), Data: data})
		if len(run) == insertRunBlocks || b+1 == span.End() {
			o.disk.write(run...)
			run = run[:0]
		}
	}
	if !f.Holds(span) {
		return ErrNoSpace
	}
	return nil
}
