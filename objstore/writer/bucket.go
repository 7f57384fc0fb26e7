package writer

import (
	"context"
	"io"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// A Bucket holds the service-specific operations that a [Writer] uses. They must be safe for concurrent use and send
// each request through [Config.Do]. Their errors have the classes of package objstore; the Writer adds the key.
type Bucket struct {
	Reader
	Changer
	URI string // with a trailing slash, for errors
	// Describe validates the Info that the Changer returns for a write, and completes it from marks, the object's user
	// metadata. Describe is nil if the Changer returns at most an ETag. The Writer then calls Stat after a write.
	Describe func(info objstore.Info, marks map[string]string) (objstore.Info, error)
	// Version converts an ETag to a version tag, so that no Stat is needed after a write. It is nil unless an ETag
	// alone identifies a version.
	Version func(etag string) string
	// Begin starts a multipart upload with the key and metadata of w. It is set only if the service itself tracks
	// uploads, as S3 does. On such a service, Commit is a single request that also frees the parts.
	Begin func(ctx context.Context, w Write) (id string, err error)
}

// A Reader makes the read-only requests that a [Writer] needs.
type Reader interface {
	// CheckKey returns an [objstore.ErrInvalid] if no object can have the name key.
	CheckKey(key string) error
	// Stat returns the current version of key. The key may not have been checked with CheckKey.
	Stat(ctx context.Context, key string) (Object, error)
	// List returns one page of a listing; see [objstore.Store.List].
	List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error)
	// Load returns the content and version of a small object; see [objstore.Register.Load].
	Load(ctx context.Context, key, known string, limit int64) (data []byte, version string, err error)
}

// A Changer makes the requests that modify a bucket. All methods except Discard receive only valid keys.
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
	// PutPart stores a part and returns its tag. If [Bucket.Begin] is nil, each call must take a new tag from
	// [crypto/rand.Text], so that a delayed request from an earlier call cannot replace the part.
	PutPart(ctx context.Context, u Upload, number int, p Content) (tag string, err error)
	// Commit creates an object from the parts of u.
	Commit(ctx context.Context, w Write, u Upload) (objstore.Info, error)
	// Discard frees the parts of u. If u has no ID, it instead frees all parts in u.TempDir that predate before.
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

// A Write describes an object to create atomically. The key must have the version Previous, or must not exist if
// Previous is empty. Otherwise the write fails with [objstore.ErrChanged].
type Write struct {
	Key, Previous string
	Size          int64 // in bytes
	Metadata

	// Atomic and MayReplace matter only for services that do not enforce every condition.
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

// Open returns a new reader for c. Each attempt needs its own, because the transport may still be using the last one.
func (c Content) Open() *io.SectionReader { return io.NewSectionReader(c.File, c.Offset, c.Size) }
