package cache

import (
	"io"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// insertRunBlocks bounds the buffer of Insert.
const insertRunBlocks = 4

// A linker is a [TierFile] that can take over a file with the complete object.
type linker interface {
	// Link stores the whole object by hard-linking the file. It returns nil if all blocks are present afterwards. If
	// the file cannot be linked, it fails quickly, and the caller copies the data instead.
	Link(chunk.LocalFile) error
}

// Insert stores one chunk on disk, reading it from content instead of fetching it. content must hold exactly the bytes
// of the whole object version. The error is [ErrNoSpace] if the disk does not admit the chunk.
//
// If content is a [chunk.LocalFile], the disk may hard-link it instead of copying, which stores all chunks at once.
func (f *File) Insert(index uint32, content io.ReaderAt) error {
	o, g := f.obj, f.obj.c.cfg.Geometry
	if o.disk == nil {
		return ErrNoSpace
	}
	tier, canLink := o.disk.file.(linker)
	local, isLocal := content.(chunk.LocalFile)
	if canLink && isLocal && tier.Link(local) == nil {
		o.traffic.cached.Store(o.disk.file.CachedBytes())
		return nil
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
		sum, err := checksumOf(content, data, off)
		if err != nil {
			return err
		}
		run = append(run, chunk.Block{Index: b, CRC: sum, Data: data})
		if len(run) == insertRunBlocks || b+1 == span.End() {
			o.disk.write(writeBuffered, run...)
			run = run[:0]
		}
	}
	if !f.Holds(span) {
		return ErrNoSpace
	}
	return nil
}

// checksumOf returns the checksum of data, which was read from content at off.
func checksumOf(content io.ReaderAt, data []byte, off int64) (uint32, error) {
	known, ok := content.(chunk.Checksummer)
	if ok {
		return known.Checksum(off, int64(len(data)))
	}
	return chunk.Checksum(data), nil
}
