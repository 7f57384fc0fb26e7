// Package fuse mounts a bucket prefix as a file system, which is read-only by default.
//
// An open file is always one version of one object. Node IDs, file handles and
// directory offsets survive a restart of the serving process.
//
// A [Session] connects these parts:
//
//	kernel      the FUSE protocol: read loop, interrupts, crash recovery
//	namespace   lookups, listings and their freshness, built on tree and dirlog
//	prefetch    readahead within a file
//	nextfile    prefetching of files that are about to be opened
//	writable    the file system of a writable mount
//	handover    state and descriptors that outlive the process
package fuse

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/fuse/writable/pattern"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Defaults of the Config fields with the same names.
const (
	DefaultMetadataTimeout = 60 * time.Second
	DefaultPrefetchBytes   = 8 << 30 // the cache's largest prefetch window
	DefaultNextFiles       = 4
)

// A Mounter mounts a file system of type fuse.shardwell on behalf of a Session.
type Mounter interface {
	// Mount opens /dev/fuse, calls mount(2) with "fd=" added to options, and
	// returns the descriptor.
	Mount(dir, source, options string, flags uintptr) (*os.File, error)
}

// Config configures a [Session]. Metadata, Data and Buffers are required, and so is StateDir unless Resume is set. For
// the other fields, the zero value selects the default.
type Config struct {
	Bucket   objstore.Bucket
	Prefix   string // directory to mount; one trailing slash is optional
	URI      string // shown in messages and the mount table
	UTF8Keys bool   // skip keys that are not valid UTF-8, as S3 requires

	Metadata objstore.Metadata
	Snapshot bool // Metadata reads a manifest instead of the origin
	Data     Data

	// Owners, if set, returns the IDs of the nodes that cache all of an object. Node is this node's ID.
	Owners func(chunk.Object) []string
	Node   string

	// Writable selects a writable mount, which requires Writes, Cluster and Retrying. It does not use Consistency.
	Writable bool
	Writes   writable.Backend
	Cluster  writable.Cluster
	Changed  func(key string) // may be nil
	// The next four fields are passed on to [writable.Config], which describes them.
	LazyAppends  pattern.List
	AtomicFiles  pattern.List
	CloseTimeout time.Duration
	Retrying     func(key string, since time.Time) error

	// StateDir holds the directory log, about 100 bytes per name. It is created
	// if necessary and must not be shared.
	StateDir string
	// GuardIO runs call, a disk operation in StateDir, with a timeout. If the timeout expires, GuardIO returns an error
	// at once and leaves the operation running. It runs the callback late when the operation finishes.
	GuardIO func(op string, call func() error, late func()) error
	// State lets another process take over the mount. The caller closes it.
	State *handover.Area
	// Resume continues the session recorded in State and LogFile.
	Resume bool
	// LogFile is the previous session's [Session.LogFile]. New takes ownership of it.
	LogFile *os.File
	// Crashed is set if the previous process crashed, and not if it was killed. After a crash, the unanswered requests
	// are suspected sooner of being the cause, and are retried in isolation.
	Crashed bool

	Consistency namespace.Consistency
	// AuthTTL is called on every open. If it returns a positive duration, the open must be authorized by a successful
	// HEAD request that is no older than that duration.
	AuthTTL func() time.Duration
	// Grants and Identity, if set, can authorize the open of a small file without a HEAD; see [namespace.Config].
	Grants   namespace.Grants
	Identity func() chunk.Identity
	// CheckRead, if set, is called with the key of each file that is opened, and the prefix of each directory that a
	// read-only mount lists. Its error fails that call. It may block. etag is set if the version comes from cached
	// metadata, and [objstore.ErrChanged] then makes the mount look the file up again.
	CheckRead func(key, etag string) error
	// Directory is set if the origin is a directory.
	Directory *Directory
	// MetadataTimeout limits the metadata requests of one lookup, open or readdir.
	MetadataTimeout time.Duration
	// Origin, MaxStale, Pinned and OutageAuthTTL control what the mount serves while the origin is down; see
	// [namespace.Config].
	Origin        objstore.OriginState
	MaxStale      time.Duration
	Pinned        func(key string) bool
	OutageAuthTTL time.Duration
	// Notices, if set, tells a read-only mount what the writable mounts of the cluster have changed.
	Notices namespace.Notices

	UID, GID          uint32
	FileMode, DirMode fs.FileMode // default 0644 and 0755
	AllowOther        bool        // allow access by other users, subject to the modes

	Prefetch      prefetch.Mode // also sets the kernel readahead
	PrefetchBytes int64         // shared by all sequential readers; negative disables
	NextFiles     int           // upcoming files to prefetch per reader; negative disables
	NoPassthrough bool          // route all reads through this process

	// User, if set, is the only user who can access the mount, and must own the mount point. This process
	// must be root. Mounter and AllowOther do not apply.
	User *User

	Mounter Mounter // by default this process calls mount(2)
	Buffers *kernel.Buffers
	Budget  *budget.Budget // the node's budget; nil for no limits
	Tenant  string         // the tenant that Budget charges for the mount
	Logger  *slog.Logger

	// FillTrees lets the prefetcher download a whole directory tree if readers keep waiting for files in it.
	FillTrees bool
	// Capacity, if set, returns the size in bytes of the largest object or tree worth downloading.
	// It must not block.
	Capacity func() int64
	// Status, if set, returns the value of [StatusXattr]. Any reader of the mount can read it.
	Status func() string
}

// Validate returns an error if c is not usable.
func (c *Config) Validate() error {
	switch {
	case c.Metadata == nil || c.Data == nil || c.Buffers == nil:
		return errors.New("fuse: Metadata, Data and Buffers are required")
	case c.StateDir == "" && !c.Resume:
		return errors.New("fuse: StateDir is required")
	case c.Consistency.Mode < namespace.ModeTTL || c.Consistency.Mode > namespace.ModeAuto:
		return fmt.Errorf("unknown consistency mode %d", c.Consistency.Mode)
	case c.Consistency.TTL < 0:
		return fmt.Errorf("consistency ttl %v: must not be negative", c.Consistency.TTL)
	case c.MetadataTimeout < 0:
		return fmt.Errorf("metadata timeout %v: must not be negative", c.MetadataTimeout)
	case c.FileMode&^fs.ModePerm != 0 || c.DirMode&^fs.ModePerm != 0:
		return fmt.Errorf("file mode %#o, directory mode %#o: only permission bits can be set", c.FileMode, c.DirMode)
	case len(c.Prefix) > chunk.MaxKeyBytes:
		return fmt.Errorf("prefix of %d bytes exceeds the limit of %d", len(c.Prefix), chunk.MaxKeyBytes)
	}
	return nil
}

func (c *Config) setDefaults() {
	c.URI = cmp.Or(c.URI, c.keyURI(c.Prefix))
	c.FileMode = cmp.Or(c.FileMode, 0o644)
	c.DirMode = cmp.Or(c.DirMode, 0o755)
	c.PrefetchBytes = cmp.Or(c.PrefetchBytes, DefaultPrefetchBytes)
	c.NextFiles = cmp.Or(c.NextFiles, DefaultNextFiles)
	c.MetadataTimeout = cmp.Or(c.MetadataTimeout, DefaultMetadataTimeout)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler)).With("mount", c.URI)
}

func (c *Config) checkRead(key, etag string) error {
	if c.CheckRead == nil {
		return nil
	}
	return c.CheckRead(key, etag)
}

// logIdentity identifies the mount in its directory log.
func (c *Config) logIdentity() string {
	return c.Bucket.Origin + "\n" + c.Bucket.Name + "\n" + tree.DirPrefix(c.Prefix)
}

// keyURI returns the URI of a key or prefix.
func (c *Config) keyURI(key string) string {
	return c.Bucket.Object(objstore.Info{Key: key}).URI()
}
