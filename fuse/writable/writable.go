// Package writable implements the file system of a writable mount.
//
// Changes to a file collect in a staging file. Closing, syncing or renaming the file stores it
// with one conditional write and waits for the origin. Names are never cached. Together these give
// durability, ordering and close-to-open consistency without coordination between nodes. See
// docs/design/writes.md.
//
// The lock order is FS.paths, node.content (by ascending node ID), then table.mu.
package writable

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/budget"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxKeyBytes and maxFileBytes are the limits of S3.
	maxKeyBytes  = 1024
	maxFileBytes = 5 << 40
	// abandonedAge is the age at which an unfinished upload is presumed to have no writer.
	abandonedAge = 24 * time.Hour
)

// A Backend stores the changes of a mount. Its Writer defines the mount's durability: the file
// system acknowledges a change when the Writer does.
type Backend interface {
	// Writer returns a writer with the mount's current credentials.
	Writer() (objstore.Writer, error)
	// Staging returns the area for files that are being written.
	Staging() *staging.Area

	// Stored, Moved and Removed update the cache after a change, on a best-effort basis.
	Stored(ctx context.Context, info objstore.Info, content io.ReaderAt)
	Moved(ctx context.Context, m objstore.Moved)
	Removed(info objstore.Info)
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
	Open     func(objstore.Info) (Reader, error)

	Owner             gofuse.Owner
	FileMode, DirMode fs.FileMode

	State     *handover.Area                         // holds the node table
	Context   func(*gofuse.InHeader) context.Context // of a request
	Device    func() string                          // "major:minor" of the mount
	OpenFiles *atomic.Int64
	Listings  *budget.Account // memory for open directories
	// Status converts and logs the result of a request.
	Status func(err error, op, key string) gofuse.Status
	Logger *slog.Logger
}

// An FS implements kernel.FileSystem for a writable mount.
type FS struct {
	unsupported
	cfg    Config
	origin origin
	nodes  *table
	// paths is held exclusively to rename a directory, and shared to use a key at the origin.
	paths       sync.RWMutex
	listings    listings
	stagedBytes atomic.Int64

	// ctx governs modifications. Signals do not cancel them, because programs do not repeat close.
	ctx    context.Context
	cancel context.CancelFunc
}

// New returns a file system with the nodes that a previous process left in cfg.State.
func New(cfg Config) (*FS, error) {
	f := &FS{unsupported: unsupported{gofuse.NewDefaultRawFileSystem()}, cfg: cfg}
	f.origin = origin{&f.cfg}
	f.listings.memory = cfg.Listings
	var err error
	if f.nodes, err = loadTable(&f.cfg); err != nil {
		return nil, err
	}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	return f, nil
}

// Check creates the root directory and verifies that the mount can stage, list, write and delete
// objects, and that the origin enforces conditional writes.
func (f *FS) Check(ctx context.Context) error {
	file, err := f.cfg.Backend.Staging().Create(&f.stagedBytes)
	if err != nil {
		return err
	}
	file.Close()
	if _, err := f.origin.firstPage(ctx, f.cfg.Prefix); err != nil {
		return err
	}
	return f.origin.modify(func(w objstore.Writer) error {
		if root := f.cfg.Prefix; root != "" {
			if e, _ := f.origin.stat(ctx, strings.TrimSuffix(root, "/")); e.Kind == tree.File {
				return fmt.Errorf("%w: the URI names an object, not a directory", objstore.ErrInvalid)
			}
			if err := w.MakeDir(ctx, root); err != nil {
				return err
			}
		}
		return probe(ctx, w, f.cfg.Prefix+objstore.TempPrefix+rand.Text())
	})
}

func probe(ctx context.Context, w objstore.Writer, key string) (err error) {
	empty := io.NewSectionReader(strings.NewReader(""), 0, 0)
	if _, err := w.Put(ctx, key, empty, ""); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, w.Delete(ctx, key, "")) }()
	for _, wrongVersion := range []string{"", strings.Repeat("0", 32)} {
		if _, err := w.Put(ctx, key, empty, wrongVersion); err == nil {
			return fmt.Errorf("%w: the origin ignores conditional writes, so conflicts would go undetected", objstore.ErrInvalid)
		} else if !errors.Is(err, objstore.ErrChanged) {
			return err
		}
	}
	return nil
}

// Run removes abandoned uploads until ctx is done, and then cancels all modifications.
func (f *FS) Run(ctx context.Context) {
	defer f.cancel()
	for ctx.Err() == nil {
		err := f.origin.modify(func(w objstore.Writer) error {
			return w.AbortUploads(ctx, f.cfg.Prefix, time.Now().Add(-abandonedAge))
		})
		if err != nil && ctx.Err() == nil {
			f.cfg.Logger.Warn("cannot remove abandoned uploads", "error", err)
		}
		select {
		case <-time.After(abandonedAge):
		case <-ctx.Done():
		}
	}
}

// Close closes all files without changing Config.State. No request may be running.
func (f *FS) Close() {
	f.cancel()
	f.listings.memory.Set(0)
	for _, n := range f.nodes.byID {
		n.closeStaged()
		n.closeReader()
	}
}

// storeStatus is Config.Status for a request that stores data. It never returns EACCES or ENOENT,
// which some programs ignore before they delete their previous checkpoint.
func (f *FS) storeStatus(err error, op, key string) gofuse.Status {
	status := f.cfg.Status(err, op, key)
	switch _, bare := err.(syscall.Errno); {
	case err == nil || bare || errors.Is(err, objstore.ErrChanged):
		return status
	case errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT):
		return gofuse.Status(syscall.ENOSPC)
	}
	return gofuse.EIO
}

// unsupported answers the requests that need no state.
type unsupported struct{ gofuse.RawFileSystem }

func (unsupported) Mknod(<-chan struct{}, *gofuse.MknodIn, string, *gofuse.EntryOut) gofuse.Status {
	return gofuse.ENOTSUP
}

func (unsupported) Link(<-chan struct{}, *gofuse.LinkIn, string, *gofuse.EntryOut) gofuse.Status {
	return gofuse.ENOTSUP
}

func (unsupported) Symlink(<-chan struct{}, *gofuse.InHeader, string, string, *gofuse.EntryOut) gofuse.Status {
	return gofuse.ENOTSUP
}

func (unsupported) TryLookup(uint64, string, *gofuse.EntryOut) (gofuse.Status, bool) {
	return gofuse.OK, false
}

func (unsupported) TryOpen(*gofuse.OpenIn, *gofuse.OpenOut) bool { return false }

func (unsupported) TryRelease(*gofuse.ReleaseIn) bool { return false }
