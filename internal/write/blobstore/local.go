package blobstore

import (
	"fmt"
	"io"
	"sync/atomic"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A localCopy holds what is known about a blob that this process has written.
type localCopy struct {
	*staging.Kept
	trailer []byte      // the checksums, which are cut from the file when the cache links it
	damaged atomic.Bool // a piece was unreadable or failed its checksum
}

// AsLocalFile wraps content as a [chunk.LocalFile], so that the cache can hard-link the blob instead of copying it.
// content must read the given blob. If this process did not write the blob, AsLocalFile returns content unchanged. Link
// a blob only if no operation needs it any more, because a later process cannot load a linked blob.
func (s *Store) AsLocalFile(prefixID, id string, content io.ReaderAt) io.ReaderAt {
	b, _ := s.Lookup(prefixID, id)
	if b.local == nil {
		return content
	}
	return localFile{content, b.local}
}

type localFile struct {
	io.ReaderAt
	local *localCopy
}

func (f localFile) Checksum(off, n int64) (uint32, error) {
	return f.local.Checksum(f.ReaderAt, off, n)
}

func (f localFile) Dir() string { return f.local.Dir() }

func (f localFile) Link(name string) error {
	if f.local.damaged.Load() {
		return fmt.Errorf("link %s: %w", f.local.Path, chunk.ErrCorrupt)
	}
	return f.local.Link(name)
}
