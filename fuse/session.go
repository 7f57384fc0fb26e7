package fuse

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/fuse/readonly/dirlog"
	"github.com/shardwell/shardwell/fuse/readonly/namespace"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable"
)

// maxQueuedExpiries limits the Invalidate calls that await kernel notification.
const maxQueuedExpiries = 64

// A Session manages the life cycle of one mount: New, then Mount or Adopt, then
// Run, then Close.
type Session struct {
	cfg       Config
	stats     Stats
	conn      *kernel.Conn
	readahead readahead
	store     *dirlog.Store // nil if writable
	fs        *fileSystem   // nil if writable
	writable  *writable.FS  // nil if read-only
	reads     *readPath
	prefetch  *prefetch.Group
	ownsState bool
	accounts  *budget.Group
	requests  *budget.Account // memory for requests in progress

	dir       atomic.Pointer[string]
	device    string // "major:minor"; set before dir
	adopted   bool
	ownsMount bool // Run or Close must unmount

	expiries  chan expiry
	setup     sync.WaitGroup // started by onInit
	markReady func()
	ready     chan struct{}
	started   chan struct{} // closed when Run starts
	stopped   chan struct{} // closed when Run returns
}

// An expiry is a request to expire the kernel's entries under a key prefix.
type expiry struct {
	prefix string
	done   chan struct{}
}

// New returns a Session. It neither mounts nor contacts the origin. It fails if [Config.Validate]
// does, or if the mount's state cannot be created or restored, and then holds no resources.
func New(cfg Config) (*Session, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.setDefaults()
	s := &Session{
		cfg:       cfg,
		readahead: readahead{log: cfg.Logger},
		expiries:  make(chan expiry, maxQueuedExpiries),
		ready:     make(chan struct{}),
		started:   make(chan struct{}),
		stopped:   make(chan struct{}),
	}
	s.markReady = sync.OnceFunc(func() { close(s.ready) })
	if err := s.open(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.prefetch.SetMode(cfg.Prefetch)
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
	if c.Writable {
		return s.openWritable()
	}
	onLost := func(err error) { c.Logger.Warn("keeping directory entries in memory only", "error", err) }
	spill := dirlog.Spill{GuardIO: c.GuardIO, Accounts: s.accounts}
	spill.File, spill.Offset = c.State.Spill()
	if c.Resume {
		s.store, err = dirlog.OpenFile(c.LogFile, c.logIdentity(), time.Now(), spill, onLost)
	} else {
		s.store, err = dirlog.Create(c.StateDir, c.logIdentity(), tree.DirPrefix(c.Prefix), time.Now(), spill, onLost)
	}
	if err != nil {
		return err
	}
	s.fs, err = newFileSystem(s)
	if err == nil {
		s.conn = s.fs.conn
		s.reads = &s.fs.readPath
		s.prefetch = &s.fs.handles.prefetch
	}
	return err
}

// Check verifies that the prefix is usable, and returns the errors of [namespace.Namespace.CheckRoot].
// For a writable mount, the caller uses [writable.Check] instead.
func (s *Session) Check(ctx context.Context) error {
	if !s.cfg.Writable {
		return s.fs.ns.CheckRoot(ctx, s.cfg.URI)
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
	s.attach(fd, dir, "")
	return nil
}

func (s *Session) attach(fd int, dir, device string) {
	s.conn.Attach(fd)
	s.device = cmp.Or(connectionDevice(fd), device, deviceOf(dir))
	s.readahead.attach(s.device)
	s.ownsMount = true
	s.dir.Store(&dir)
}

func (s *Session) onInit() {
	s.readahead.attach(s.device) // INIT resets the size
	s.readahead.set(s.prefetch.Mode().KernelReadahead("", false))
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

// Run serves the mount until it is unmounted, the session is suspended or ctx is
// done, and then returns nil. Unless suspended, it removes the mount, and
// remaining users get errors. Run waits for all goroutines that it starts. It fails if the session
// is not mounted, the takeover fails or the device cannot be read.
func (s *Session) Run(ctx context.Context) error {
	if !s.ownsMount {
		return errors.New("fuse: session is not mounted")
	}
	defer close(s.stopped)
	close(s.started)
	conn := s.conn
	if s.adopted {
		conn.SweepBacking(s.reads.handles.backingIDs(), cmp.Or(s.LogFile(), s.cfg.State.File()))
		if err := conn.Recover(); err != nil {
			return errors.Join(fmt.Errorf("take over %s: %w", s.Dir(), err), s.disconnect())
		}
	}
	taskCtx, cancel := context.WithCancel(ctx)
	var tasks sync.WaitGroup
	if s.cfg.Writable {
		tasks.Go(func() { s.writable.Run(taskCtx) })
	} else {
		tasks.Go(func() { s.sendExpiries(taskCtx) })
		tasks.Go(func() { s.fs.reclaimer.run(taskCtx) })
	}
	tasks.Go(func() { s.reads.next.Run(taskCtx) })
	err := conn.Serve(ctx)
	cancel()
	suspended := conn.Suspended() && err == nil && ctx.Err() == nil
	if !suspended {
		_ = s.unmount(unix.MNT_FORCE) // aborts pending requests even if the mount is busy
	}
	conn.Wait()
	tasks.Wait()
	if s.cfg.Writable && !suspended {
		s.writable.End()
	}
	s.closeFiles()
	if suspended {
		s.ownsMount = false
		return nil
	}
	err = errors.Join(err, s.disconnect())
	s.setup.Wait()
	return err
}

func (s *Session) closeFiles() {
	if s.cfg.Writable {
		s.writable.Close()
		s.reads.handles.closeAll()
	} else {
		s.fs.stop()
	}
}

// unmount unmounts the directory unless it now holds a different mount.
func (s *Session) unmount(flags int) error {
	m, _ := MountOn(s.Dir())
	if !m.Ours() || m.Device != s.device {
		return nil
	}
	m.User = s.cfg.User
	return m.unmount(flags)
}

// disconnect detaches the mount, if the session owns it, and closes the device.
func (s *Session) disconnect() error {
	if s.ownsMount {
		s.ownsMount = false
		if err := s.unmount(unix.MNT_DETACH); err != nil {
			s.cfg.Logger.Error("unmount failed", "directory", s.Dir(), "error", err)
		}
	}
	return s.conn.Close()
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
	if s.conn != nil {
		errs = append(errs, s.disconnect())
		s.closeFiles()
	}
	if s.store != nil {
		errs = append(errs, s.store.Close())
	}
	if s.ownsState {
		errs = append(errs, s.cfg.State.Close())
	}
	s.accounts.Close()
	return errors.Join(errs...)
}

// Invalidate expires the metadata under a key prefix, in the session and in the
// kernel. Open files and unchanged directories are not affected. A queued kernel
// notification proceeds even if ctx is done. It returns the errors of
// [namespace.Namespace.Invalidate] and of ctx.
func (s *Session) Invalidate(ctx context.Context, prefix string) error {
	if s.cfg.Writable {
		return nil // nothing is cached
	}
	err := s.fs.ns.Invalidate(prefix)
	select {
	case <-s.ready:
	default:
		return err // the kernel has cached nothing yet
	}
	e := expiry{prefix, make(chan struct{})}
	for queue := s.expiries; ; queue = nil {
		select {
		case queue <- e:
		case <-e.done:
			return err
		case <-s.stopped:
			return err
		case <-ctx.Done():
			return errors.Join(err, ctx.Err())
		}
	}
}

// sendExpiries runs in its own goroutine because notifications can block on
// locks that the kernel holds for pending requests.
func (s *Session) sendExpiries(ctx context.Context) {
	for {
		select {
		case e := <-s.expiries:
			s.fs.expireEntries(ctx, e.prefix)
			close(e.done)
		case <-ctx.Done():
			return
		}
	}
}

// Ready returns a channel that is closed once the mount is usable. This process
// must not open files of the mount earlier.
func (s *Session) Ready() <-chan struct{} { return s.ready }

// Dir returns the mount point, or "" before Mount.
func (s *Session) Dir() string {
	if p := s.dir.Load(); p != nil {
		return *p
	}
	return ""
}

// Stats returns the session's live counters.
func (s *Session) Stats() *Stats {
	if !s.cfg.Writable {
		s.stats.Entries.Store(s.store.Records())
	}
	return &s.stats
}

// Listed returns the number and total size of the existing files seen so far.
func (s *Session) Listed() (files, bytes int64) {
	if s.cfg.Writable {
		return 0, 0
	}
	c := s.store.Counts()
	return c.Files, c.Bytes
}

// SkippedKeys returns the first keys that could not be shown as paths.
func (s *Session) SkippedKeys() []namespace.SkippedKey {
	if s.cfg.Writable {
		return nil
	}
	return s.fs.ns.SkippedKeys()
}
