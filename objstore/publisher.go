package objstore

import (
	"context"
	"io"
	"time"
)

// JournalName is the name of the object that orders the background uploads of a directory. Names
// that start with it are reserved in that directory.
const JournalName = ".shardwell-journal"

// A Publisher is a [Writer] that also supports ordered background uploads.
type Publisher interface {
	Writer
	Register
	Uploader
	// Copy is like Move but keeps the source.
	Copy(ctx context.Context, from Info, to, previous string) (Info, error)
}

// A Register reads and atomically replaces small objects that many machines update. Its versions
// are not interchangeable with [Info.ETag].
type Register interface {
	// Load returns the content and version of key. If the version is known, it returns no content.
	// The error is [ErrInvalid] if the object has more than limit bytes.
	Load(ctx context.Context, key, known string, limit int64) (data []byte, version string, err error)
	// Swap replaces the version previous, or creates key if that is "". It can return [ErrChanged]
	// for a change that took effect, if the response was lost.
	Swap(ctx context.Context, key string, data []byte, previous string) (version string, err error)
}

// An Uploader separates the transfer of an object from its publication.
type Uploader interface {
	// Prepare transfers content without making it visible. Any machine can use the token.
	Prepare(ctx context.Context, u Upload) (token string, err error)
	// Complete publishes a prepared upload, like [Writer.Put].
	Complete(ctx context.Context, key, token, previous string) (Info, error)
	// Abort frees a prepared upload. It has no effect on a completed one.
	Abort(ctx context.Context, key, token string) error
}

// An Upload holds the arguments of [Uploader.Prepare].
type Upload struct {
	Key     string
	Size    int64  // in bytes; positive
	TempDir string // an existing directory above Key
	// Open returns a reader of the content. Each concurrent stream uses its own.
	Open func() io.ReaderAt
	// Progress is called, possibly concurrently, after n more bytes have been transferred.
	Progress func(n int64)
}

// Limits of multipart uploads.
const (
	// MinPartBytes amortizes the request latency at 80 MB/s per stream. Smaller objects have no parts.
	MinPartBytes = 16 << 20
	// MaxParts is the limit of S3.
	MaxParts = 10000
)

// PartBytes returns the size of all parts but the last of an object.
func PartBytes(objectBytes int64) int64 { return max(MinPartBytes, (objectBytes+MaxParts-1)/MaxParts) }

// A PartWriter is an [Uploader] that can start before the size of an object is known. Its methods
// fail like [Writer.Put].
type PartWriter interface {
	Uploader
	// ParallelParts returns how many parts of one upload should be in flight.
	ParallelParts() int
	// Begin starts an upload without parts. The token is valid for Abort and the methods below.
	// tempDir is like [Upload.TempDir].
	Begin(ctx context.Context, key, tempDir string) (token string, err error)
	// PutPart sends a range of content, which may be a [chunk.Checksummer], and returns its tag. It
	// replaces an earlier part with that number.
	PutPart(ctx context.Context, key, token string, p Part, content io.ReaderAt) (tag string, err error)
	// Seal returns the token for Complete, given the tags of the parts in order.
	Seal(token string, tags []string, size int64) (string, error)
}

// A Part is the range [Offset, Offset+Size) of an object.
type Part struct {
	Number       int // from 1
	Offset, Size int64
}

// A TreeLister is a [Writer] whose MoveDir is not atomic.
type TreeLister interface {
	// ListTree returns the objects under dir, oldest first, and its directory markers.
	ListTree(ctx context.Context, dir string) (objects []Info, dirs []string, err error)
	// At returns a publisher that marks the objects it writes with a position. ListTree and MoveDir order such objects
	// by position and not by time, because an object's time can be the start of its upload. A Head of such an object
	// returns made as its time.
	At(position uint64, made time.Time) Publisher
}
