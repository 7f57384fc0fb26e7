package objstore

import (
	"context"
	"io"
	"time"
)

// JournalName is the name of the journal, an object that records the order of a directory's background uploads. All
// names with this prefix are reserved in that directory.
const JournalName = ".shardwell-journal"

// A Publisher is a [Writer] that also supports ordered background uploads.
type Publisher interface {
	Writer
	Register
	Leases
	Uploader
	// Copy copies an object version to another key. previous is the version that the destination must have; see
	// [Writer].
	Copy(ctx context.Context, from Info, to, previous string) (Info, error)
}

// A FileDater is a [Writer] that can change the [Info.FileTime] of a stored file.
type FileDater interface {
	// SetFileTime returns the version that the file has afterwards. The error is [ErrChanged] or [ErrNotExist] if
	// version is no longer current.
	SetFileTime(ctx context.Context, version Info, fileTime int64) (Info, error)
}

// A Register reads and atomically replaces small objects that many machines update. Its versions
// are not interchangeable with [Info.ETag].
type Register interface {
	// Load returns the content and version of key. known is a version that the caller already has; if that version is
	// still current, Load returns no content. The error is [ErrInvalid] if the object has more than limit bytes.
	Load(ctx context.Context, key, known string, limit int64) (data []byte, version string, err error)
	// Swap writes data to key if its current version is previous. If previous is "", key must not exist. When a
	// response is lost, Swap can return [ErrChanged] even though the write took effect.
	Swap(ctx context.Context, key string, data []byte, previous string) (version string, err error)
}

// An Uploader separates the transfer of an object from its publication.
type Uploader interface {
	// Prepare transfers content without making it visible. Any machine can pass the token to Complete or Abort.
	Prepare(ctx context.Context, u Upload) (token string, err error)
	// Complete makes a prepared upload visible under key. previous and the result are as for [Writer.Put].
	Complete(ctx context.Context, key, token, previous string) (Info, error)
	// Abort frees a prepared upload. It has no effect on a completed one.
	Abort(ctx context.Context, key, token string) error
}

// An Upload holds the arguments of [Uploader.Prepare].
type Upload struct {
	Key     string
	Size    int64  // in bytes; positive
	TempDir string // an existing directory above Key
	Saved   Saved  // as for [Writer.Put]
	// Open returns a reader of the content. Each concurrent stream uses its own.
	Open func() io.ReaderAt
	// Progress is called, possibly concurrently, after n more bytes have been transferred.
	Progress func(n int64)
}

// Limits of multipart uploads.
const (
	// MinPartBytes is the smallest part size, chosen to amortize the request latency at 80 MB/s per stream. Smaller
	// objects are uploaded in one request.
	MinPartBytes = 16 << 20
	// MaxParts is the maximum number of parts in one upload, as in S3.
	MaxParts = 10000
)

// PartBytes returns the part size for uploading an object of the given size. The last part may be shorter.
func PartBytes(objectBytes int64) int64 { return max(MinPartBytes, (objectBytes+MaxParts-1)/MaxParts) }

// A PartWriter is an [Uploader] that can start before the size of an object is known. Its methods
// fail like [Writer.Put].
type PartWriter interface {
	Uploader
	// ParallelParts returns how many parts of one upload should be in flight.
	ParallelParts() int
	// Begin starts an empty multipart upload, and returns a token for PutPart, Seal and Abort. tempDir is an existing
	// ancestor directory of key, where the upload may keep temporary objects.
	Begin(ctx context.Context, key, tempDir string, saved Saved) (token string, err error)
	// PutPart uploads the range p of content and returns the part's tag. It replaces any earlier part with the same
	// number. content may be a [chunk.Checksummer].
	PutPart(ctx context.Context, key, token string, p Part, content io.ReaderAt) (tag string, err error)
	// Seal adds the parts' tags, in order, and the object's size to a token from Begin. Pass the result to Complete.
	Seal(token string, tags []string, size int64) (string, error)
}

// A Part is the range [Offset, Offset+Size) of an object.
type Part struct {
	Number       int // from 1
	Offset, Size int64
}

// A TreeLister is a [Writer] that can list a directory tree in the order in which its objects were written. Writers
// whose MoveDir is not atomic implement it.
type TreeLister interface {
	// ListTree returns the objects under dir, oldest first, and its directory markers.
	ListTree(ctx context.Context, dir string) (objects []Info, dirs []string, err error)
	// At returns a publisher that records a sequence number (position) and a time (made) in each object that it writes.
	// ListTree and MoveDir order such objects by position, because the origin's timestamp may only show when an upload
	// started. Head reports made as the object's modification time.
	At(position uint64, made time.Time) Publisher
}
