package mount

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount/mountpb"
	"github.com/shardwell/shardwell/internal/report"
)

const (
	// resumeJoinWait limits the wait for the cluster before mounts resume. Knowing the peers saves
	// origin reads, but readers are blocked in the meantime.
	resumeJoinWait      = 250 * time.Millisecond
	resumeRetryInterval = time.Second
	recordVersion       = 1
)

var errForeignMount = errors.New("each node needs its own keeper")

// encodeRecord includes defaulted options, because the next process may have different defaults.
func encodeRecord(m *Mount, req Request) ([]byte, error) {
	options := m.Options.MountAttributes()
	if !m.Options.Writable { // a read-only mount accepts only the current defaults of these
		delete(options, "lazyAppends")
		delete(options, "atomicFiles")
	}
	maps.Copy(options, req.Options)
	delete(options, "allowEmpty") // it concerns only the moment of mounting, and version 0.8 would refuse the record
	req.Options = options
	request := encodeRequest(req)
	request.Capabilities = m.Capabilities()
	return proto.Marshal(&mountpb.Record{
		Version:     recordVersion,
		Node:        []byte(m.Options.ControlSocket),
		Request:     request,
		Credentials: encodeCredentials(req.Credentials),
		Dir:         []byte(m.Dir),
		Bucket:      []byte(m.Bucket.Name),
		Snapshot:    []byte(m.snapshot),
		Epoch:       []byte(m.Generation),
		CallerUid:   req.Caller.UID,
		CallerGid:   req.Caller.GID,
		CallerPid:   req.Caller.PID,
	})
}

// decodeRecord returns the mount that data describes. It rejects the records of other nodes.
func decodeRecord(node config.Config, data []byte) (m *Mount, creds auth.Credentials, err error) {
	var r mountpb.Record
	switch err := proto.Unmarshal(data, &r); {
	case err != nil:
		return nil, creds, fmt.Errorf("malformed mount record: %w", handover.ErrVersion)
	case r.Version != recordVersion:
		return nil, creds, fmt.Errorf("mount record version %d, want %d: %w", r.Version, recordVersion,
			handover.ErrVersion)
	case string(r.Node) != node.ControlSocket:
		return nil, creds, fmt.Errorf("it belongs to the node at %s; %w", r.Node, errForeignMount)
	}
	req := decodeRequest(r.Request)
	req.Dir = string(r.Dir)
	req.Caller = auth.Caller{UID: r.CallerUid, GID: r.CallerGid, PID: r.CallerPid}
	m, err = newMount(node, req)
	if err != nil {
		return nil, creds, err
	}
	m.snapshot = string(r.Snapshot)
	m.Generation = string(r.Epoch)
	m.SetCapabilities(r.GetRequest().GetCapabilities())
	creds = decodeCredentials(r.Credentials)
	m.sealer.setCredentials(creds)
	if m.Bucket.Traits().Commits {
		m.Bucket.Name = string(r.Bucket)
	}
	return m, creds, nil
}

// saveRecord creates or replaces m's record if the node has a keeper.
func (mgr *Manager) saveRecord(m *Mount, req Request) error {
	if mgr.cfg.Keeper == nil {
		return nil
	}
	data, err := encodeRecord(m, req)
	if err != nil {
		return err
	}
	if m.state != nil {
		return m.state.SetRecord(data)
	}
	m.state, err = handover.NewArea(data)
	return err
}

// checkResumable returns an error if this build cannot resume s. It does not modify s.
func checkResumable(node config.Config, s *handover.Session, log *slog.Logger) error {
	state, err := handover.OpenAreaReadOnly(dup(s.Area))
	if err != nil {
		return err
	}
	defer state.Close()
	m, creds, err := decodeRecord(node, state.Record())
	if err != nil {
		return err
	}
	m.Bucket = auth.Scope(node, m.Options, creds, m.Bucket)
	return fuse.CheckResume(m.baseConfig(log), state, s.Listings)
}

// Resuming returns the number of mounts that were inherited from the previous process and are still being resumed.
func (mgr *Manager) Resuming() int { return int(mgr.resuming.Load()) }

// An inheritedMount identifies a mount in the kernel's table.
type inheritedMount struct{ dir, device string }

// A resumeFailure is the result of the latest attempt to resume a mount.
type resumeFailure struct {
	err       error
	abandoned bool // no further attempt follows
}

// Unresumed returns the inherited mounts that failed to resume at the latest attempt, sorted by directory. A mount that
// the manager has given up on stays in the list until it is unmounted.
func (mgr *Manager) Unresumed() (list []*report.UnresumedMount) {
	for key, value := range mgr.failed.Range {
		m := key.(inheritedMount)
		failure := value.(resumeFailure)
		e, ok, err := fuse.MountOn(m.dir)
		replacement, _ := mgr.table.lookup(m.dir) // the kernel reuses device numbers
		gone := !ok || (m.device != "" && e.Device != m.device)
		unmounted := replacement != nil || (err == nil && gone)
		if unmounted && failure.abandoned { // until then, programs may still wait on a detached mount
			mgr.failed.Delete(key)
			continue
		}
		list = append(list, &report.UnresumedMount{
			Dir: strings.ToValidUTF8(m.dir, "?"), Cause: strings.ToValidUTF8(failure.err.Error(), "?"),
		})
	}
	slices.SortFunc(list, func(a, b *report.UnresumedMount) int { return strings.Compare(a.Dir, b.Dir) })
	return list
}

// isRetrying reports whether the mount on dir is an inherited one that the manager is still trying to resume.
func (mgr *Manager) isRetrying(dir string) bool {
	e, _, _ := fuse.MountOn(dir) // after an error, the device matches no mount
	value, ok := mgr.failed.Load(inheritedMount{dir, e.Device})
	return ok && !value.(resumeFailure).abandoned
}

// Resume starts serving the mounts of the previous process. Requests to the manager block until Resume has tried each
// mount once. Resume returns when every mount is either served or abandoned, or when ctx is done.
func (mgr *Manager) Resume(ctx context.Context) {
	if mgr.Resuming() == 0 {
		close(mgr.ready)
		return
	}
	sessions := mgr.cfg.Keeper.inherited
	mgr.cfg.Keeper.inherited = nil
	select {
	case <-mgr.cfg.Joined:
	case <-time.After(resumeJoinWait):
	case <-ctx.Done():
	}
	start := time.Now()
	var attempted, finished sync.WaitGroup
	for _, s := range sessions {
		attempted.Add(1)
		finished.Go(func() { mgr.resumeWithRetry(ctx, s, sync.OnceFunc(attempted.Done)) })
	}
	attempted.Wait()
	close(mgr.ready)
	mgr.log.Info("resumed mounts", "mounts", len(sessions)-mgr.Resuming(), "total", len(sessions), "duration",
		time.Since(start))
	finished.Wait()
}

// resumeWithRetry tries to resume s until it is unmounted or the keeper's start-up timeout expires.
// It then drops s, so that its readers receive errors. It calls attempted after each attempt.
func (mgr *Manager) resumeWithRetry(ctx context.Context, s handover.Session, attempted func()) {
	defer s.Close()
	defer attempted()
	key := inheritedMount{s.Dir, s.Device}
	deadline := time.Now().Add(handover.DefaultServeTimeout)
	for lastError := ""; ; {
		err := mgr.resume(ctx, &s)
		if err == nil {
			mgr.failed.Delete(key)
			break
		}
		abandoned := s.Ended() || time.Now().After(deadline)
		mgr.failed.Store(key, resumeFailure{err, abandoned})
		if abandoned {
			mgr.log.Error("cannot resume mount; abandoning it", "dir", s.Dir, "error", err)
			if k := mgr.cfg.Keeper; k.connection() == k.inheritedFrom {
				_ = k.inheritedFrom.Drop(s.ID) // on failure the keeper's own timeout applies
			}
			break
		}
		if err.Error() != lastError {
			lastError = err.Error()
			mgr.log.Error("cannot resume mount; retrying", "dir", s.Dir, "error", err)
		}
		attempted()
		if backoff.Sleep(ctx, resumeRetryInterval) != nil {
			return
		}
	}
	mgr.resuming.Add(-1)
}

// resume starts serving s. The caller keeps ownership of s's files.
func (mgr *Manager) resume(ctx context.Context, s *handover.Session) (err error) {
	state, err := handover.OpenArea(dup(s.Area))
	if err != nil {
		return err
	}
	m, creds, err := decodeRecord(mgr.cfg.Node, state.Record())
	if err != nil {
		return errors.Join(err, state.Close())
	}
	m.state, m.sealer.keys = state, mgr.cfg.Keys
	m.registration.Store(&registration{mgr.cfg.Keeper.inheritedFrom, s.ID})
	defer func() {
		if err != nil {
			err = errors.Join(err, mgr.cleanUp(m))
		}
	}()
	if err := m.authenticate(ctx, mgr.cfg.Auth.Restore, creds); err != nil {
		return err
	}
	c := mgr.sessionConfig(m)
	c.Resume = true
	c.LogFile = dup(s.Listings)
	c.Crashed = mgr.cfg.Keeper.crashed
	c.GuardIO = mgr.cfg.Disks.WithTimeout
	m.Session, err = fuse.New(c)
	if err != nil {
		return err
	}
	if err := m.Session.Adopt(dup(s.Dev), m.Dir, s.Device); err != nil {
		return err
	}
	mgr.users.add(m) // the mount exists, whatever the limit
	mgr.serve(m)
	if m.isAttached() { // after a lazy unmount, another mount may occupy the directory
		mgr.table.commit(m)
	}
	return nil
}

// dup duplicates f. It returns nil if f is nil or no descriptor is available.
func dup(f *os.File) *os.File {
	if f == nil {
		return nil
	}
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	return os.NewFile(uintptr(fd), f.Name())
}
