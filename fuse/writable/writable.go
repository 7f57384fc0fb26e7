// Package writable implements the file system of a writable mount.
//
// Changes to a file collect in a staging file on the local disk. Closing, syncing or renaming the file stores it with
// one conditional write, and waits for the [Backend] to acknowledge it. Lookups reflect the changes made on all cluster
// nodes. Together, these rules give durability, ordering and close-to-open consistency. Log files are also stored
// periodically while they are open. Mounts exclude each other through leases at the origin. See docs/design/writes.md.
//
// The lock order is core.paths, node.content (by ascending node ID), node.upload, then table.mu.
package writable

import (
	"context"
	"io/fs"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/sync/semaphore"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable/pattern"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxKeyBytes and maxFileBytes are the limits of S3.
	maxKeyBytes  = 1024
	maxFileBytes = 5 << 40
	// coresPerInspection lets the processes of a mount spend about 3 % of a large node on reads of /proc.
	coresPerInspection = 8
	// abandonedAge is the age at which an unfinished upload is presumed to have no writer.
	abandonedAge = 24 * time.Hour
)

// A Backend stores the changes of a mount. It defines the mount's durability: the file system
// acknowledges a change when the Backend does. See also [WriteBehind].
type Backend interface {
	// Create returns an empty staging file.
	Create() (*staging.File, error)
	// Store writes the content of f to key, and also caches it. f must come from Create. previous is the version that
	// the write is expected to replace. As in [objstore.Writer.Put], the write fails if key has another version.
	Store(ctx context.Context, f *staging.File, key, previous string) (objstore.Info, error)
	// Names returns the interface for deletions, renames, directories and links. It uses the current credentials.
	Names() (objstore.Namespace, error)
	// Origin returns a writer whose changes go straight to the origin, whatever the durability.
	Origin() (objstore.Writer, error)
	// Leases returns the store of the mount's leases. Like Origin, it ignores the durability.
	Leases() (objstore.Leases, error)
	// DecidesRemovals reports whether only one of several mounts that delete or rename a file succeeds. The others then
	// get [objstore.ErrNotExist] or [objstore.ErrChanged]. Otherwise the mounts need a lease for that.
	DecidesRemovals() bool
	// Stats returns the counters of the staging area.
	Stats() *staging.Stats

	// Moved and Removed update the cache after a change, on a best-effort basis.
	Moved(ctx context.Context, m objstore.Moved)
	Removed(info objstore.Info)
}

// A Streamer is a [Backend] that can start to store a file while it is being written.
type Streamer interface {
	// Stream lets the backend start uploading f early. It is called before a write to f, with the arguments that Store
	// will probably receive. Nothing becomes visible until Store is called. Closing f frees the data that was sent.
	Stream(f *staging.File, key, previous string)
	// AbortStreams frees the unfinished uploads that earlier processes started under this mount's prefix.
	AbortStreams(context.Context) error
}

// A Populator is a [Backend] whose Store does not cache a file that has [staging.File.IsInTransit] set.
type Populator interface {
	// Populate caches the object info, which has the content of f.
	Populate(ctx context.Context, f *staging.File, info objstore.Info)
	// MayDelete reports whether the origin allows deletions, without which a file's first name would stay.
	MayDelete() bool
}

// A Cluster connects a mount to the mounts of the same bucket on all nodes. See "Lookups" in
// docs/design/writes.md.
type Cluster interface {
	// Generation returns a number that changes whenever any node calls Advance. It returns 0 if the number is unknown.
	Generation(context.Context) uint64
	// Advance announces that a directory has been removed or replaced.
	Advance(context.Context)
	// DirGeneration is like Generation, but changes whenever any node calls AdvanceDir for dir.
	DirGeneration(ctx context.Context, dir string) uint64
	// AdvanceDir announces that an entry of dir has changed.
	AdvanceDir(ctx context.Context, dir string)
}

// A Reader reads one object version.
type Reader interface {
	// Read reads exactly n bytes into a buffer from alloc. It is safe for concurrent use.
	Read(ctx context.Context, off int64, n int, alloc func(int) ([]byte, error)) ([]byte, error)
	Close()
}

// Config configures an [FS]. All fields are required.
type Config struct {
	Bucket   objstore.Bucket
	Prefix   string // empty, or ends in a slash
	Rules    tree.Rules
	Metadata objstore.Metadata
	Backend  Backend
	Cluster  Cluster
	// Changed tells read-only mounts that a key may have changed, or all below a key that ends in a slash. It may be
	// nil, and must not block.
	Changed func(key string)
	Open    func(name string, source objstore.Info) (Reader, error)

	// LazyAppends matches the files whose close may return before appended data is stored. A timer stores it later.
	LazyAppends pattern.List
	// AtomicFiles matches the files that keep their previous version if their writers are killed.
	AtomicFiles pattern.List
	// CloseTimeout, if not 0, is how long a close tries to store its file before it fails.
	CloseTimeout time.Duration
	// Retrying reports whether the origin client is retrying a request that is needed to store key. It returns the
	// error that caused the retry, or nil. It ignores errors that occurred before the time since, and does not block.
	Retrying func(key string, since time.Time) error

	// WithCaller, Fate and Abandoned are the kernel.Conn methods of the same names.
	WithCaller func(context.Context, *gofuse.InHeader) (context.Context, context.CancelFunc)
	Fate       func(*gofuse.InHeader) process.Fate
	Abandoned  func() int

	Owner             gofuse.Owner
	FileMode, DirMode fs.FileMode
	AllowOther        bool

	State       *handover.Area                         // holds the node table
	Context     func(*gofuse.InHeader) context.Context // returns the context of a request
	Device      func() string                          // returns the mount's device as "major:minor"
	OpenFiles   *atomic.Int64
	Memory      *budget.Account // for open files and directories
	Descriptors *budget.Account // for the staging files of open files
	Inodes      *budget.Account // for the nodes that the kernel references
	Prune       func() error    // makes the kernel forget unused nodes
	// Readers describes the read-only handles of a node, including those from before a restart.
	Readers func(node uint64) Readers
	// DropPages makes the kernel forget the content of a node. It waits for the reads in progress.
	DropPages func(node uint64)
	// Status converts the error of a request to a FUSE status, and logs it.
	Status func(err error, op, key string) gofuse.Status
	Logger *slog.Logger
}

// An FS implements kernel.FileSystem for a writable mount. Its embedded types serve the kernel's requests, and the
// methods declared on FS itself start and stop it.
type FS struct {
	*core
	resolver
	directories
	renamer
	files
	links
	locker
	attributes
	sources
	unsupported

	logs       logUploader
	unfinished []func() // complete the renames and background closes of the previous daemon
}

// New returns a file system. It restores the nodes and open files that a previous process left in cfg.State. It fails
// if the saved node table is unreadable or damaged, or if the root cannot be added to the table.
func New(cfg Config) (*FS, error) {
	c := &core{cfg: cfg, rescues: semaphore.NewWeighted(parallelRescues), syncs: make(chan struct{}, 1)}
	c.inspections = make(process.Limiter, max(2, runtime.GOMAXPROCS(0)/coresPerInspection))
	c.ending, _ = lru.New[uint32, time.Time](maxEnding) // the size is positive
	c.notices.reopened, _ = lru.New[string, reopenedFile](maxReopened)
	c.notices.refused = make(map[string]string)
	var err error
	c.nodes, err = loadTable(&c.cfg)
	if err != nil {
		return nil, err
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.rescueCtx, c.cancelRescues = context.WithCancel(context.Background())
	c.origin = origin{&c.cfg}
	c.objects = objectWriter{c}
	c.misses, _ = lru.New[string, miss](maxMisses)
	c.clearings, _ = lru.New[uint32, clearing](maxClearings)
	c.scans = newScans(cfg.Memory)
	c.openLeases()
	open := &listings{memory: cfg.Memory}
	listed := new(siblings)
	f := &FS{
		core:        c,
		resolver:    resolver{c, open, listed, process.IsUnlinking},
		directories: directories{c, open},
		renamer:     renamer{c, open, semaphore.NewWeighted(1)},
		files:       files{c},
		links:       links{c},
		locker:      locker{c},
		attributes:  attributes{c},
		sources:     sources{c, listed},
		unsupported: unsupported{gofuse.NewDefaultRawFileSystem(), c},
		logs:        logUploader{c},
	}
	f.resume()
	f.unfinished = append(f.unfinished, f.lockUnfinishedRenames()...)
	return f, nil
}

// Run does the background work until ctx is done. It stores logs periodically, renews leases, aborts abandoned
// uploads and frees unused nodes. Before it returns, it cancels all modifications that are in progress.
func (f *FS) Run(ctx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer f.cancel()
	tasks.Go(func() { f.prune(ctx) })
	tasks.Go(func() { f.logs.tendFiles(ctx) })
	tasks.Go(func() { f.leases.Run(ctx) })
	for _, resume := range f.unfinished {
		tasks.Go(resume)
	}
	for ctx.Err() == nil {
		err := f.origin.abortUploads(ctx)
		if err != nil && ctx.Err() == nil {
			f.cfg.Logger.Warn("cannot remove abandoned uploads", "error", err)
		}
		_ = backoff.Sleep(ctx, abandonedAge) // the loop checks ctx
	}
}

// Close releases this process's resources. It keeps the staging files and Config.State, so that the next process can
// resume the mount. No request may be running.
func (f *FS) Close() {
	f.cancel()
	defer time.AfterFunc(kernel.ExitGrace, f.cancelRescues).Stop()
	f.background.Wait()
	f.awaitCache()
	f.leases.Close()
	f.scans.endAll()
	f.cfg.Memory.Set(0)
	f.cfg.Inodes.Set(0)
	for _, n := range f.nodes.byID {
		if n.staged != nil {
			n.staged.Detach()
			n.staged = nil
		}
		n.closeReader()
	}
}

// unsupported answers the requests that a writable mount does not serve.
type unsupported struct {
	gofuse.RawFileSystem
	fs *core
}

func (u unsupported) refuse(call string, parent uint64, name string) gofuse.Status {
	u.fs.noteRefused(call+" was refused", u.fs.keyOf(parent, name))
	return gofuse.ENOTSUP
}

func (u unsupported) Mknod(_ <-chan struct{}, in *gofuse.MknodIn, name string, _ *gofuse.EntryOut) gofuse.Status {
	return u.refuse("mknod", in.NodeId, name)
}

func (u unsupported) Link(_ <-chan struct{}, in *gofuse.LinkIn, name string, _ *gofuse.EntryOut) gofuse.Status {
	return u.refuse("link", in.NodeId, name)
}

func (unsupported) TryOpen(*gofuse.OpenIn, *gofuse.OpenOut) bool { return false }

func (unsupported) TryRelease(*gofuse.ReleaseIn) bool { return false }
