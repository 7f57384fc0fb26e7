package fuse

import (
	"context"
	"os"

	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Data provides the content of objects.
type Data interface {
	// Open opens one version of an object without waiting for the network.
	Open(obj chunk.Object) (File, error)
}

// A File is an open object version. Its methods are safe for concurrent use.
type File interface {
	// ReadAt behaves like [io.ReaderAt]. Every error except io.EOF belongs to one of the error classes of package
	// objstore. ctx is canceled when the reader is interrupted.
	ReadAt(ctx context.Context, p []byte, off int64) (int, error)
	// Prefetch starts fetching [off, off+n) in the background.
	Prefetch(off, n int64)
	// CancelPrefetch withdraws the requests for [off, off+n) that have not started.
	CancelPrefetch(off, n int64)
	// Backing returns a local file with the whole content, for the kernel to read directly (passthrough). It returns
	// false if there is no such file. The file remains open until Close.
	Backing() (*os.File, bool)
	// CachedBytes returns the number of bytes cached on this node.
	CachedBytes() int64
	Close()
}

// A CapableFile is a [File] with every optional interface that a mount looks for.
type CapableFile interface {
	File
	Completer
	LateReader
	Loader
	OriginCounter
	PassthroughCounter
	cacheChecker
	prefetch.CapableFile
}

// A cacheChecker is a [File] that can tell, without waiting for writes, whether it is completely on this node.
type cacheChecker interface {
	IsCached() bool
}

// isCached reports whether f, which has the given size, is completely on this node. It avoids CachedBytes if possible,
// because that method waits for the writes of a download in progress.
func isCached(f File, size int64) bool {
	if quick, ok := f.(cacheChecker); ok {
		return quick.IsCached()
	}
	return f.CachedBytes() == size
}

// A Loader is a File that can fetch its data before it is read.
type Loader interface {
	// Load waits until the bytes [off, off+n) are on this node. It fails like ReadAt.
	Load(ctx context.Context, off, n int64) error
}

// LateReader is implemented by a File that can wait for data without holding a buffer.
type LateReader interface {
	// ReadLate waits for the n bytes at off, and then delivers them in one of two ways. It either calls take to get a
	// buffer and copies them there, or passes them to send as a list of slices. It makes at most one such call, on the
	// calling goroutine. send may be nil, and must not modify or retain the slices. ReadLate returns the same count and
	// errors as ReadAt.
	ReadLate(ctx context.Context, off int64, n int, take func() ([]byte, error), send func([][]byte)) (int, error)
}
