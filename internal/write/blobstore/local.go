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
	trailer []byte      // the file loses it when a cache links it
	damaged atomic.Bool // a piece was unreadable or failed its checksum
}

// AsLocalFile returns content, which must read the given blob, as a [chunk.LocalFile] if this process
// has written the blob. Otherwise it returns content unchanged. Only a blob that no operation needs any
// more may be linked, because another process could not load it afterwards.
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
