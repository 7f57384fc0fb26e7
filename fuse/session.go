package fuse

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A mountedFS is the file system of a Session: a [fileSystem] or a [writableFS].
type mountedFS interface {
	// run does the background work until ctx is done.
	run(ctx context.Context)
	// stop closes all files after the last request.
	stop()
	// close releases all resources, whether or not the file system has run.
	close() error
}

// A Session manages the life cycle of one mount: New, then Mount or Adopt, then
// Run, then Close.
type Session struct {
	cfg       Config
	stats     Stats
	conn      *kernel.Conn
	readahead readahead
	fs        mountedFS
	reads     *readPath
	wholes    WholeReader // Config.Data, or nil
	directory *directory  // nil unless the origin is one
	ownsState bool
	accounts  *budget.Group
	requests  *budget.Account // memory for requests in progress
	lookups   *budget.Account // further memory for lookups in progress

	dir       atomic.Pointer[string]
	device    string // "major:minor"; set before dir
	adopted   bool
	ownsMount bool // Run or Close must unmount

	served    atomic.Bool    // see Served
	setup     sync.WaitGroup // started by onInit
	markReady func()
	ready     chan struct{}
	started   chan struct{} // closed when Run starts
	stopped   chan struct{} // closed when Run returns
}

// New returns a Session. It neither mounts nor contacts the origin. It fails if cfg is invalid (see [Config.Validate]),
// or if the mount's state cannot be created or restored. After an error there is nothing to close.
func New(cfg Config) (*Session, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.setDefaults()
	s := &Session{
		cfg:       cfg,
		readahead: readahead{log: cfg.Logger},
		ready:     make(chan struct{}),
		started:   make(chan struct{}),
		stopped:   make(chan struct{}),
	}
	s.wholes, _ = cfg.Data.(WholeReader)
	s.cfg.Data = countedData{cfg.Data, &s.stats}
	if !cfg.Bucket.Traits().ListsWhole { // otherwise the store answers from memory
		s.cfg.Metadata = countedMetadata{cfg.Metadata, &s.stats}
	}
	s.markReady = sync.OnceFunc(func() { close(s.ready) })
	if err := s.open(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.reads.handles.prefetch.SetMode(cfg.Prefetch)
	if request, _ := s.cfg.State.Init(); request != nil {
		s.markReady()
	}
	return s, nil
}

func (s *Session) open() (err error) {
	c := &s.cfg
	if err := s.admit(); err != nil {
		return err
	}
	if c.State == nil {
		c.State, err = handover.NewArea(nil)
		if err != nil {
			return err
		}
		s.ownsState = true
	}
	s.directory = newDirectory(s)
	if s.directory != nil && !c.Snapshot {
		c.Metadata = linkedMetadata{c.Metadata, s.directory}
	}
	if c.Writable {
		return s.openWritable()
	}
	return s.openReadOnly()
}

// Check verifies that the prefix is usable, and returns the errors of [namespace.Namespace.CheckRoot].
// For a writable mount, the caller uses writable.Check instead.
func (s *Session) Check(ctx context.Context) error {
	if f, ok := s.fs.(*fileSystem); ok {
		return f.ns.CheckRoot(ctx, s.cfg.URI)
	}
	return nil
}

// Mount mounts the file system on an existing directory. Accesses block until Run is called. It
// fails if the session is already mounted or the kernel refuses the mount.
func (s *Session) Mount(dir string) error {
	if s.Dir() != "" {
		return fmt.Errorf("mount %s: %s is already mounted on %s", dir, s.cfg.URI, s.Dir())
	}
	if s.cfg.User != nil {
		return s.mountForUser(dir)
	}
	dir = Canonical(dir)
	fd, err := s.cfg.openDevice(dir)
	if err != nil {
		return err
	}
	if s.directory != nil {
		s.directory.root.Store(&dated[access]{value: access{mode: s.cfg.firstRootMode()}})
	}
	s.attach(fd, dir, "")
	return nil
}

func (s *Session) attach(fd int, dir, device string) {
	s.conn.Attach(fd)
	mounted, _ := handover.DeviceOf(dir) // empty on error
	s.device = cmp.Or(connectionDevice(fd), device, mounted)
	s.readahead.attach(s.device)
	s.ownsMount = true
	s.dir.Store(&dir)
}

func (s *Session) onInit() {
	s.readahead.attach(s.device) // INIT resets the size
	s.readahead.set(s.reads.handles.prefetch.Mode().KernelReadahead("", false))
	s.setup.Go(func() {
		defer s.markReady()
		if s.cfg.Mounter != nil || s.cfg.User != nil {
			return
		}
		if err := kernel.DisablePoll(s.Dir()); err != nil {
			s.cfg.Logger.Debug("cannot disable FUSE polling", "error", err)
		}
	})
}

// Run serves the mount until it is unmounted, the session is suspended or ctx is done, and then returns nil. Unless the
// session was suspended, Run removes the mount, so programs that still use it get errors. A writable mount then stores
// its logs and closed files; see [writable.FS.End]. Run waits for all goroutines that it starts. It fails if the
// session is not mounted or the device cannot be read.
func (s *Session) Run(ctx context.Context) error {
	if !s.ownsMount {
		return errors.New("fuse: session is not mounted")
	}
	defer close(s.stopped)
	close(s.started)
	conn := s.conn
	if s.adopted {
		conn.CloseLeakedBacking(s.reads.handles.backingIDs(), cmp.Or(s.LogFile(), s.cfg.State.File()))
		conn.Recover()
	}
	taskCtx, cancel := context.WithCancel(ctx)
	var tasks sync.WaitGroup
	tasks.Go(func() { s.fs.run(taskCtx) })
	tasks.Go(func() { s.directory.run(taskCtx) })
	tasks.Go(func() { s.reads.next.Run(taskCtx) })
	err := conn.Serve(ctx)
	cancel()
	suspended := conn.Suspended() && err == nil && ctx.Err() == nil
	if !suspended {
		s.served.Store(true)
		_ = s.unmount(unix.MNT_FORCE) // aborts pending requests even if the mount is busy
	}
	conn.Wait()
	tasks.Wait()
	if suspended {
		s.fs.stop()
		s.ownsMount = false
		return nil
	}
	s.detach() // before a new mount can reuse the directory and the device number
	if f, ok := s.fs.(*writableFS); ok {
		f.End(ctx)
	}
	s.fs.stop()
	err = errors.Join(err, s.conn.Close())
	s.setup.Wait()
	return err
}

// unmount unmounts the directory unless it now holds a different mount.
func (s *Session) unmount(flags int) error {
	m, _, err := MountOn(s.Dir())
	if err != nil {
		return err
	}
	if !m.Ours() || m.Device != s.device {
		return nil
	}
	m.User = s.cfg.User
	return m.unmount(flags)
}

// detach lazily unmounts the directory if the session owns the mount.
func (s *Session) detach() {
	if s.ownsMount {
		s.ownsMount = false
		if err := s.unmount(unix.MNT_DETACH); err != nil {
			s.cfg.Logger.Error("unmount failed", "directory", s.Dir(), "error", err)
		}
	}
}

// Unmount calls [UnmountDir] on the mount. Run returns once the last open file is closed. It fails
// if the session was never mounted.
func (s *Session) Unmount(lazy bool) error {
	if s.Dir() == "" {
		return fmt.Errorf("unmount %s: not mounted", s.cfg.URI)
	}
	return unmountDir(s.Dir(), lazy, s.cfg.User)
}

// Close releases the session. It must not be called while Run is running. It releases every part
// even after an error, and joins the errors.
func (s *Session) Close() error {
	var errs []error
	if s.fs != nil {
		s.detach()
		errs = append(errs, s.conn.Close(), s.fs.close())
	}
	if s.ownsState {
		errs = append(errs, s.cfg.State.Close())
	}
	s.accounts.Close()
	return errors.Join(errs...)
}

// Invalidate expires the metadata under a key prefix, in the session and in the kernel. Open files and unchanged
// directories are not affected. It returns the errors of [namespace.Namespace.Invalidate] and of ctx. Once the
// notification to the kernel is queued, it is sent even if ctx is done.
func (s *Session) Invalidate(ctx context.Context, prefix string) error {
	s.directory.invalidate()
	f, ok := s.fs.(*fileSystem)
	if !ok {
		return nil // nothing is cached
	}
	err := f.ns.Invalidate(prefix)
	return errors.Join(err, s.expireInKernel(ctx, f, f.ns.Links(prefix)))
}

// ExpireFile expires the metadata of one file, in the session and in the kernel. It does nothing unless the file's
// known version is exactly obj. It fails only if ctx is done.
func (s *Session) ExpireFile(ctx context.Context, obj chunk.Object) error {
	f, ok := s.fs.(*fileSystem)
	if !ok {
		return nil // nothing is cached
	}
	link, ok := f.ns.ExpireFile(obj)
	if !ok {
		return nil
	}
	return s.expireInKernel(ctx, f, slices.Values([]namespace.Link{link}))
}

func (s *Session) expireInKernel(ctx context.Context, f *fileSystem, links iter.Seq[namespace.Link]) error {
	select {
	case <-s.ready:
	default:
		return nil // the kernel has cached nothing yet
	}
	e := expiry{links, make(chan struct{})}
	for queue := f.expiries; ; queue = nil {
		select {
		case queue <- e:
		case <-e.done:
			return nil
		case <-s.stopped:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// BeginJob calls [namespace.Namespace.BeginJob] on a read-only mount, and returns its error.
func (s *Session) BeginJob(ctx context.Context) error {
	if f, ok := s.fs.(*fileSystem); ok {
		return f.ns.BeginJob(ctx)
	}
	return nil
}

// OpenObjects returns the versions with the given keys that programs have open for reading, each once.
func (s *Session) OpenObjects(keys map[string]bool) []chunk.Object {
	open := make(map[chunk.Object]bool)
	for h := range s.reads.handles.all {
		if keys[h.object.Key] {
			open[h.object] = true
		}
	}
	return slices.Collect(maps.Keys(open))
}

// Changing returns [namespace.Namespace.Changing], or "" for a writable mount.
func (s *Session) Changing() string {
	if f, ok := s.fs.(*fileSystem); ok {
		return f.ns.Changing()
	}
	return ""
}

// Ready returns a channel that is closed once the mount is usable. Until then, this process must not open files in the
// mount.
func (s *Session) Ready() <-chan struct{} { return s.ready }

// Served reports whether the session has finished serving because its mount has ended. Run may still be storing written
// files. A suspended session does not count as finished.
func (s *Session) Served() bool { return s.served.Load() }

// Dir returns the mount point, or "" before Mount.
func (s *Session) Dir() string {
	if p := s.dir.Load(); p != nil {
		return *p
	}
	return ""
}

// Stats returns the session's live counters.
func (s *Session) Stats() *Stats {
	if f, ok := s.fs.(*fileSystem); ok {
		s.stats.Entries.Store(f.store.Records())
	}
	return &s.stats
}

// Listed returns the number and total size of the existing files seen so far.
func (s *Session) Listed() (files, bytes int64) {
	f, ok := s.fs.(*fileSystem)
	if !ok {
		return 0, 0
	}
	c := f.store.Counts()
	return c.Files, c.Bytes
}

// SkippedKeys returns the first keys that could not be shown as paths.
func (s *Session) SkippedKeys() []namespace.SkippedKey {
	f, ok := s.fs.(*fileSystem)
	if !ok {
		return nil
	}
	return f.ns.SkippedKeys()
}
