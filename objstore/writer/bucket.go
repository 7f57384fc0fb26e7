package writer

import (
	"context"
	"io"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// A Bucket holds what differs between services. Its functions are safe for concurrent use, and send each request
// through [Config.Do]. Their errors have the classes of package objstore, to which a [Writer] adds the key.
type Bucket struct {
	Reader
	Changer
	URI string // with a trailing slash, for errors
	// Describe validates and completes the result of a write by the Changer, given the object's marks. It is nil if the
	// Changer returns at most an ETag, in which case a Stat follows each write.
	Describe func(info objstore.Info, marks map[string]string) (objstore.Info, error)
	// Version converts an ETag to a version tag, which saves that Stat. It is nil unless an ETag alone identifies a
	// version.
	Version func(etag string) string
	// Begin starts an upload with the key and metadata of w. It is nil unless the service keeps track of
	// uploads, in which case a Commit is one request and also frees the parts.
	Begin func(ctx context.Context, w Write) (id string, err error)
}

// A Reader makes the requests of a [Writer] that change nothing.
type Reader interface {
	// CheckKey returns an [objstore.ErrInvalid] if no object can have the name key.
	CheckKey(key string) error
	// Stat returns the current version of key, which may be invalid.
	Stat(ctx context.Context, key string) (Object, error)
	// List is like [objstore.Store.List].
	List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error)
	// Load is like [objstore.Register.Load].
	Load(ctx context.Context, key, known string, limit int64) (data []byte, version string, err error)
}

// A Changer makes the requests that change a bucket. Except for Discard, it gets only valid keys.
type Changer interface {
	// Put stores content with one request.
	Put(ctx context.Context, w Write, content io.ReaderAt) (objstore.Info, error)
	// Copy copies a version without a download.
	Copy(ctx context.Context, w Write, from objstore.Info) (objstore.Info, error)
	// Delete deletes key if it has the given version, or any version if that is empty.
	Delete(ctx context.Context, key, version string) error
	PartSender
}

// A PartSender makes the requests of uploads in parts.
type PartSender interface {
	// PutPart stores a part. Without [Bucket.Begin], each call takes a new tag from [crypto/rand.Text], so
	// a request of an earlier call that arrives late cannot replace the part.
	PutPart(ctx context.Context, u Upload, number int, p Content) (tag string, err error)
	// Commit creates an object from the parts of u.
	Commit(ctx context.Context, w Write, u Upload) (objstore.Info, error)
	// Discard frees the parts of u or, if it has no ID, those in u.TempDir that are older than before.
	Discard(ctx context.Context, u Upload, before time.Time) error
}

// An Object is an object version with its metadata.
type Object struct {
	objstore.Info
	Metadata
}

// Metadata is what a copy of an object preserves.
type Metadata struct {
	ContentType, ContentEncoding string
	User                         map[string]string
	// KMS is set for an object with a KMS key or an Azure encryption scope. A writer's own encryption overrides it.
	KMS objstore.Encryption
}

// A Write describes an object to create. It takes effect atomically, and fails with
// [objstore.ErrChanged] unless the key has the version Previous, or does not exist if that is empty.
type Write struct {
	Key, Previous string
	Size          int64 // in bytes
	Metadata

	// These are for services that do not enforce every condition.
	Atomic     bool // fail with [errors.ErrUnsupported] instead of checking the condition separately
	MayReplace bool // the condition may be omitted
}

// An Upload is an object that is sent in parts.
type Upload struct {
	Key     string   `json:"-"`
	TempDir string   // see [objstore.Upload]
	ID      string   // from [Bucket.Begin], or random
	Parts   []string // the tags of the parts, in order
}

// Content is the range [Offset, Offset+Size) of a file, which may be a [chunk.Checksummer].
type Content struct {
	File         io.ReaderAt
	Offset, Size int64
}

// Open returns a new reader of c. The transport may still be using that of an earlier attempt.
func (c Content) Open() *io.SectionReader { return io.NewSectionReader(c.File, c.Offset, c.Size) }
