// Package mount manages the FUSE mounts of a node.
//
// A [Manager] validates mount requests, runs one [fuse.Session] per mount, and cleans up when a
// session ends. If the node has a keeper, the manager registers each mount with it, so that the
// next process can resume the mount after a restart or a crash; see [Acquire].
//
// A manager's lifecycle is:
//
//	Resume     resume the previous process's mounts, then accept requests
//	Stop       unmount everything that the keeper does not hold
//	Close      hand the remaining mounts to the keeper
package mount

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/snapshot"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// suspendTimeout limits the wait for a session's in-flight requests during a handover.
const suspendTimeout = 10 * time.Second

// drainTimeout limits the wait at shutdown for running uploads, and for the open files of a mount that ends. The
// process is forced to exit after 30 s, and needs the remaining time to leave the cluster.
const drainTimeout = 20 * time.Second

// lateUploadTimeout limits the wait for uploads that began while Stop waited for other mounts. Those
// mounts are unavailable meanwhile.
const lateUploadTimeout = time.Second

// A Backend connects mounts to the cache.
type Backend interface {
	// Prepare verifies write access for a new mount, before it has a session.
	Prepare(ctx context.Context, m *Mount) error
	// Configure sets the data and metadata sources of m's session.
	Configure(m *Mount, cfg *fuse.Config)
	// Check runs before the kernel mount. It verifies that the node accepts m and that m can list its dataset.
	Check(ctx context.Context, m *Mount) error
	// Claim marks m's dataset as in use until release is called. The manager calls it only after Check succeeds, so a
	// refused mount leaves no state in the cluster. The manager calls it again whenever [Mount.Tuning] changes.
	Claim(ctx context.Context, m *Mount) (release func())
	// Tuning returns the settings of a Kubernetes volume that have changed since the volume was created. volume is the
	// ID in [auth.Tenant.Volume].
	Tuning(volume string) config.Tuning
}

// Config holds the dependencies of a [Manager].
type Config struct {
	Node      config.Config // defaults for mount options
	Auth      *auth.Authorizer
	Backend   Backend
	Snapshots *snapshot.Service
	Disks     *disk.Set       // stores each session's directory log
	Keeper    *Keeper         // nil if mounts end with the process
	Joined    <-chan struct{} // closed when the node has tried to join the cluster
	Settled   <-chan struct{} // closed when the member list is stable; only new mounts wait for it
	Drained   <-chan struct{} // closed when the node leaves permanently; mounts are then not kept
	Keys      func() [][]byte // for [Mount.Sealed]
	Logger    *slog.Logger
}

// A Manager owns the mounts of a node. It is safe for concurrent use.
type Manager struct {
	cfg   Config
	log   *slog.Logger
	table table
	users userCounts

	ready    chan struct{} // closed after one attempt to resume each inherited mount
	resuming atomic.Int64  // inherited mounts that are not served yet
	failed   sync.Map      // maps inheritedMount to resumeFailure
	warnHTTP sync.Once

	declaredErrors sync.Map // maps the directory of a declared mount to the error of its latest attempt

	ctx    context.Context // parent of all sessions
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// NewManager returns a manager without mounts. Requests block until [Manager.Resume] is called.
func NewManager(cfg Config) *Manager {
	mgr := &Manager{cfg: cfg, log: cfg.Logger, table: newTable(), ready: make(chan struct{})}
	mgr.ctx, mgr.cancel = context.WithCancel(context.Background())
	if cfg.Keeper != nil {
		mgr.resuming.Store(int64(len(cfg.Keeper.inherited)))
	}
	return mgr
}

// Ready reports whether the manager can process requests without blocking.
func (mgr *Manager) Ready() bool { return isClosed(mgr.ready) && isClosed(mgr.cfg.Settled) }

// All returns the mounts that are attached to a directory, sorted by directory.
func (mgr *Manager) All() []*Mount { return mgr.table.attached() }

// Running returns all mounts with a running session, in no particular order. Unlike All, it includes mounts that were
// unmounted but still have open or unsaved files.
func (mgr *Manager) Running() []*Mount { return mgr.table.running() }

// FailedSaves maps each mount point to its [fuse.Session.FailedSaves]. It includes mounts that have ended recently.
func (mgr *Manager) FailedSaves() map[string]string { return mgr.table.failedSaves() }

// Lookup returns the mount on dir. It fails if this node has no mount there.
func (mgr *Manager) Lookup(dir string) (*Mount, error) {
	if m, _ := mgr.table.lookup(fuse.Canonical(dir)); m != nil {
		return m, nil
	}
	return nil, errNotMounted(dir)
}

// Stats returns the sum of the counters of all current and past sessions.
func (mgr *Manager) Stats() Stats { return mgr.table.stats() }

// Mount implements [control.Node.Mount].
func (mgr *Manager) Mount(ctx context.Context, req Request) (Reply, error) {
	if err := await(ctx, mgr.ready, mgr.cfg.Settled); err != nil {
		return Reply{}, err
	}
	m, err := newMount(mgr.cfg.Node, req)
	if err != nil {
		return Reply{}, err
	}
	if err := mgr.checkUser(m); err != nil {
		return Reply{}, err
	}
	existing, err := mgr.table.reserve(ctx, m.Dir)
	if err != nil {
		return Reply{}, err
	}
	if existing != nil {
		if err := mgr.renew(ctx, existing, m, req); err != nil {
			return Reply{}, err
		}
		if req.NewReader {
			err = existing.Session.BeginJob(ctx)
		}
		return Reply{Source: existing.URI, Existing: true}, err
	}
	if err := mgr.create(ctx, m, req); err != nil {
		mgr.table.remove(m.Dir, nil)
		return Reply{}, err
	}
	mgr.table.commit(m)
	return Reply{Source: m.URI, Warning: m.Warning}, nil
}

// renew handles a repeated request for an existing mount by replacing the mount's credentials.
func (mgr *Manager) renew(ctx context.Context, existing, m *Mount, req Request) error {
	conflict := func(detail string) error {
		return fmt.Errorf("mountpoint %s: %s is already mounted%s: unmount it first", m.Dir, existing.URI, detail)
	}
	if (m.User != nil || existing.User != nil) && m.Tenant != existing.Tenant {
		return conflict(" by another user")
	}
	if m.Bucket.Traits().Commits && m.URI == existing.URI {
		m.Bucket = existing.Bucket // keep the commit
	}
	if existing.Bucket.Shared() != m.Bucket.Shared() || existing.Prefix != m.Prefix {
		return conflict("")
	}
	if !existing.sameOptions(m, req.Options) {
		return conflict(" with different options")
	}
	bucket, _ := m.credentialed()
	p, err := mgr.cfg.Auth.Authenticate(ctx, m.Options, req.Credentials, bucket)
	if err != nil {
		return err
	}
	defer p.Close()
	if _, current := existing.credentialed(); p.IsNode() != current.IsNode() {
		return conflict(" with a different credential source")
	}
	existing.renewMu.Lock()
	defer existing.renewMu.Unlock()
	mgr.adopt(existing, p, req)
	return nil
}

// create mounts m and waits until it is readable. On failure it releases m's resources.
func (mgr *Manager) create(ctx context.Context, m *Mount, req Request) error {
	if err := mgr.attach(ctx, m, req); err != nil {
		return errors.Join(err, mgr.cleanUp(m))
	}
	mgr.serve(m)
	select {
	case <-m.Session.Ready():
		return nil
	case <-m.done:
		return fmt.Errorf("mountpoint %s: FUSE session ended during start-up: see the node's log", m.Dir)
	case <-ctx.Done():
		m.cancel()
		<-m.done
		return ctx.Err()
	}
}

// attach acquires m's resources and creates the kernel mount.
func (mgr *Manager) attach(ctx context.Context, m *Mount, req Request) (err error) {
	if err := m.checkQuota(mgr.cfg.Node.Quota); err != nil {
		return err
	}
	if !mgr.users.add(m) || m.hasTooManyKernelMounts() {
		return fmt.Errorf("mountpoint %s: limit of %d mounts per user reached: unmount unused datasets", m.Dir,
			maxUserMounts)
	}
	if m.User == nil { // see checkUser
		removeStale(m.Dir)
		if err := fuse.CheckMountPoint(m.Dir); err != nil {
			return err
		}
	}
	if err := m.authenticate(ctx, mgr.cfg.Auth.Authenticate, req.Credentials); err != nil {
		return err
	}
	if m.Tenant != "" && m.Bucket.IsObjectStore() && strings.Contains(m.Bucket.Origin, "http://") {
		mgr.warnHTTP.Do(func() {
			mgr.log.Warn(
				"tenants use a plain HTTP endpoint; one that intercepts traffic can read and alter the data of others",
				"endpoint", objstore.Endpoint(m.Bucket.Origin))
		})
	}
	if m.Options.Snapshot != "" {
		ref, err := mgr.cfg.Snapshots.View(m.Options, m.Principal, m.Tenant).Check(ctx, m.Prefix)
		if err != nil {
			return err
		}
		m.snapshot = ref.String()
	}
	m.sealer.keys = mgr.cfg.Keys
	if err := mgr.cfg.Backend.Prepare(ctx, m); err != nil {
		return err
	}
	m.stateDir, err = mgr.cfg.Disks.TempDir()
	if err != nil {
		return err
	}
	if err := mgr.saveRecord(m, req); err != nil {
		return err
	}
	c := mgr.sessionConfig(m)
	c.StateDir = m.stateDir
	if mgr.cfg.Disks.OnDisk(m.stateDir) {
		c.GuardIO = mgr.cfg.Disks.WithTimeout
	}
	m.Session, err = fuse.New(c)
	if err != nil {
		return err
	}
	if err := m.Session.BeginJob(ctx); err != nil {
		return err
	}
	if err := mgr.cfg.Backend.Check(ctx, m); err != nil && !m.mayLackObjects(err) {
		return err
	}
	mgr.tune(ctx, m)
	return m.Session.Mount(m.Dir)
}

func (mgr *Manager) sessionConfig(m *Mount) fuse.Config {
	c := m.baseConfig(mgr.log)
	if m.state != nil {
		c.State = m.state
		c.Mounter = keeperMounter{mgr.cfg.Keeper, m}
	}
	mgr.cfg.Backend.Configure(m, &c)
	if m.snapshot != "" {
		options := m.Options
		options.Snapshot = m.snapshot
		c.Metadata = mgr.cfg.Snapshots.View(options, m.Principal, m.Tenant)
		c.Snapshot = true
	}
	m.applyFilePermissions(&c)
	return c
}

// serve runs m's session in the background and cleans up when it ends.
func (mgr *Manager) serve(m *Mount) {
	ctx, cancel := context.WithCancel(mgr.ctx)
	m.cancel = cancel
	mgr.table.started(m)
	mgr.tune(ctx, m) // Retune skipped m until now
	mgr.wg.Go(func() {
		defer close(m.done)
		defer cancel()
		if err := m.Session.Run(ctx); err != nil {
			mgr.log.Error("mount failed", "dir", m.Dir, "uri", m.URI, "error", err)
		}
		mgr.endClaim(m) // while Stop still waits for m, so that the release is saved
		mgr.table.finished(m)
		if !m.handedOver.Load() {
			mgr.cfg.Keeper.unregister(m)
		}
		if err := mgr.cleanUp(m); err != nil {
			mgr.log.Warn("mount cleanup failed", "dir", m.Dir, "error", err)
		}
	})
	mgr.cfg.Keeper.register(m)
}

// cleanUp releases the resources that m has acquired so far.
func (mgr *Manager) cleanUp(m *Mount) (err error) {
	mgr.users.remove(m)
	mgr.endClaim(m)
	if m.stateDir != "" { // first, because closing the session releases the charge for these files
		err = mgr.cfg.Disks.RemoveTempDir(m.stateDir)
	}
	if m.Session != nil {
		err = errors.Join(err, m.Session.Close())
	}
	if m.OnClose != nil {
		m.OnClose()
	}
	if m.OnClose == nil || m.Archive == nil {
		m.ReleaseCredentials()
	}
	if m.state != nil {
		err = errors.Join(err, m.state.Close())
	}
	return err
}

// Invalidate discards the cached metadata that r selects in every mount. Buckets are compared with
// [objstore.Bucket.SameName]. If a mount fails, Invalidate continues with the others and joins the errors.
func (mgr *Manager) Invalidate(ctx context.Context, r objstore.Refresh) error {
	var errs []error
	for _, m := range mgr.All() {
		if !m.Bucket.SameName(r.Bucket) || (r.SparesNode && m.Principal.IsNode()) {
			continue
		}
		if err := m.Session.Invalidate(ctx, r.Prefix); err != nil {
			errs = append(errs, fmt.Errorf("mount %s: %w", m.Dir, err))
		}
	}
	return errors.Join(errs...)
}

// ExpireFile makes the mounts look up obj's name again on the next access. It affects only the mounts that show exactly
// this version of the object. It fails only if ctx is done.
func (mgr *Manager) ExpireFile(ctx context.Context, obj chunk.Object) (err error) {
	for _, m := range mgr.All() {
		if m.Bucket == objstore.BucketOf(obj) {
			err = errors.Join(err, m.Session.ExpireFile(ctx, obj))
		}
	}
	return err
}

// LongestTTL returns the longest time that any mount may keep showing an object version after it is overwritten. For
// immutable mounts, which have no TTL, it uses immutableTTL.
func (mgr *Manager) LongestTTL(immutableTTL time.Duration) (ttl time.Duration) {
	for _, m := range mgr.All() {
		switch c := m.Options.Consistency; c.Mode {
		case config.ConsistencyTTL, config.ConsistencyAuto:
			_, open := c.MaxAge()
			ttl = max(ttl, open)
		case config.ConsistencyImmutable:
			ttl = max(ttl, immutableTTL)
		}
	}
	return ttl
}

// survivesExit reports whether the keeper will hold m after this process exits.
func (mgr *Manager) survivesExit(m *Mount) bool {
	return mgr.cfg.Keeper.holds(m) && !isClosed(mgr.cfg.Drained) && !m.Session.Served()
}

// Stop begins the shutdown. It waits up to drainTimeout for running uploads, and ends the mounts that the keeper does
// not hold. It hands the other writable mounts to the keeper now, because they cannot save once the node has left the
// cluster. The other read-only mounts keep serving until Close.
//
// Call Stop only after Resume and all requests have returned, and start no request afterwards.
func (mgr *Manager) Stop() {
	ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	// A mount is unavailable from its handover until the next process starts, so wait for all uploads first.
	mgr.forEachRunning(func(m *Mount) {
		if mgr.survivesExit(m) {
			_ = m.Session.AwaitUploads(ctx) // reported below
		} else {
			mgr.end(ctx, m)
		}
	})
	lateCtx, cancelLate := context.WithTimeout(ctx, lateUploadTimeout)
	defer cancelLate()
	mgr.forEachRunning(func(m *Mount) {
		if err := m.Session.AwaitUploads(lateCtx); err != nil {
			mgr.log.Warn("the next process will repeat an upload", "dir", m.Dir, "error", err)
		}
		if !mgr.survivesExit(m) { // the keeper has exited meanwhile
			mgr.end(ctx, m)
		} else if m.Options.Writable {
			mgr.handOver(m)
		}
	})
}

// EndWritable ends all writable mounts, even if the keeper holds them. It waits until each mount has stored its files
// or given up on them. Programs get up to drainTimeout to close the files that they are writing.
func (mgr *Manager) EndWritable() {
	ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	mgr.forEachRunning(func(m *Mount) {
		if m.Options.Writable {
			mgr.end(ctx, m)
		}
	})
}

// forEachRunning calls do for all running mounts in parallel, and waits for the calls.
func (mgr *Manager) forEachRunning(do func(*Mount)) {
	var wg sync.WaitGroup
	for _, m := range mgr.table.running() {
		wg.Go(func() { do(m) })
	}
	wg.Wait()
}

// end ends m once its files are stored or ctx is done.
func (mgr *Manager) end(ctx context.Context, m *Mount) {
	if err := m.Session.Drain(ctx); err != nil {
		mgr.log.Error("ending a mount with unsaved changes", "dir", m.Dir, "error", err)
	}
	m.cancel()
	<-m.done
}

// Close hands the remaining mounts to the keeper and waits for all sessions to end.
// It must be called after Stop.
func (mgr *Manager) Close() {
	mgr.forEachRunning(func(m *Mount) {
		if mgr.survivesExit(m) && !m.handedOver.Load() {
			mgr.handOver(m)
		}
	})
	mgr.cancel()
	mgr.wg.Wait()
}

func (mgr *Manager) handOver(m *Mount) {
	ctx, cancel := context.WithTimeout(context.Background(), suspendTimeout)
	defer cancel()
	m.handedOver.Store(true)
	if err := m.Session.Suspend(ctx); err != nil {
		mgr.log.Error("cannot hand mount to the keeper", "dir", m.Dir, "error", err)
	} else if !mgr.survivesExit(m) && !m.Session.Served() {
		err := fuse.UnmountDir(m.Dir, true)
		mgr.log.Error("keeper exited during handover; unmounting", "dir", m.Dir, "error", err)
	}
}

// await waits until all channels are closed or ctx is done.
func await(ctx context.Context, channels ...<-chan struct{}) error {
	for _, ch := range channels {
		select {
		case <-ch:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}
