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

// AsLocalFile wraps content, a reader of the given blob, as a [chunk.LocalFile]. The cache can then hard-link the
// blob's file instead of copying it. If this process did not write the blob, AsLocalFile returns content unchanged.
//
// A blob that the cache has linked cannot be loaded after a restart. Call AsLocalFile only when no pending operation
// needs the blob.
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

func (f localFile) IsCharged() bool { return f.local.IsCharged() }

func (f localFile) Link(name string) error {
	if f.local.damaged.Load() {
		return fmt.Errorf("link %s: %w", f.local.Path, chunk.ErrCorrupt)
	}
	return f.local.Link(name)
}
