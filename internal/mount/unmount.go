package mount

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/peer/rpc/rpcerr"
)

const (
	// releaseWait is how long Release waits for a pending mount and then for the session to end.
	releaseWait = 2 * time.Second
	// releasedIdleTimeout ends a released mount that has no open files. Without it, an unused copy
	// in another mount namespace would keep the session running forever.
	releasedIdleTimeout = time.Minute
	// logGrace is how long a failing log upload is retried before an unmount or a drain is refused.
	logGrace = 3 * time.Second
)

// ErrUnsavedLogs indicates that a mount has log files that are not uploaded yet, so ending it would lose data.
var ErrUnsavedLogs = rpcerr.NewClass("UNSAVED_LOGS", codes.FailedPrecondition, "unsaved logs")

// Unmount implements [control.Node.Umount]. It also removes a mount left by a dead process.
func (mgr *Manager) Unmount(ctx context.Context, dir string) error {
	if err := await(ctx, mgr.ready); err != nil {
		return err
	}
	dir = fuse.Canonical(dir)
	m, ok := mgr.table.lookup(dir)
	switch {
	case !ok && mgr.isRetrying(dir):
		// Every call on it blocks and keeps it busy, including the probe in removeStale.
		return fuse.UnmountDir(dir, true)
	case !ok && removeStale(dir):
		mgr.log.Info("removed stale mount", "dir", dir)
		return nil
	case !ok:
		return errNotMounted(dir)
	case m == nil:
		return errInProgress(dir)
	case !m.isAttached():
		mgr.table.remove(dir, m)
		return errNotMounted(dir)
	}
	if err := m.AwaitLogs(ctx); err != nil {
		return err
	}
	if err := m.Session.Unmount(false); err != nil {
		return err
	}
	return mgr.awaitEnd(ctx, m)
}

// AwaitLogs uploads the log files of m. It fails if ctx is done or a log cannot be stored.
func (m *Mount) AwaitLogs(ctx context.Context) error {
	if err := m.Session.AwaitLogs(ctx, logGrace); err != nil {
		return fmt.Errorf("%s has %w, which stay on its disk if the node stops: %w", m.Dir, ErrUnsavedLogs, err)
	}
	return nil
}

// awaitEnd waits for the end of a mount that was just unmounted. If a copy of the mount remains, for example in a
// container, awaitEnd returns early and the mount ends once it is idle, as after Release.
func (mgr *Manager) awaitEnd(ctx context.Context, m *Mount) error {
	brief, cancel := context.WithTimeout(ctx, releaseWait)
	defer cancel()
	if await(brief, m.done) == nil || m.Session.Served() {
		if err := m.AwaitLogs(ctx); err != nil {
			return err
		}
		return await(ctx, m.done)
	}
	mgr.table.remove(m.Dir, m)
	mgr.wg.Go(func() { m.stopWhenIdle(releasedIdleTimeout) })
	return nil
}

// Release implements [control.Node.Release].
func (mgr *Manager) Release(ctx context.Context, dir string) error {
	if err := await(ctx, mgr.ready); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, releaseWait, errInProgress(dir))
	defer cancel()
	dir = fuse.Canonical(dir)
	m, ok := mgr.table.lookup(dir)
	for ; ok && m == nil; m, ok = mgr.table.lookup(dir) {
		if backoff.Sleep(ctx, reservationPoll) != nil {
			return context.Cause(ctx)
		}
	}
	if !ok {
		removeStale(dir)
		return nil
	}
	defer mgr.table.remove(dir, m)
	if m.isAttached() {
		if err := m.Session.Unmount(true); err != nil {
			return err
		}
	}
	if await(ctx, m.done) != nil {
		mgr.wg.Go(func() { m.stopWhenIdle(releasedIdleTimeout) })
	}
	return nil
}

// stopWhenIdle ends m once it has had no open or unsaved files for timeout. It returns when m has ended.
func (m *Mount) stopWhenIdle(timeout time.Duration) {
	const samples = 10
	tick := time.NewTicker(timeout / samples)
	defer tick.Stop()
	for idle := 0; ; {
		select {
		case <-m.done:
			return
		case <-tick.C:
		}
		idle++
		if m.isBusy() {
			idle = 0
		}
		if idle == samples {
			m.cancel()
		}
	}
}

// isBusy reports whether m has open files, or unsaved files that are worth waiting for. It starts to store the logs
// of an otherwise idle mount.
func (m *Mount) isBusy() bool {
	if m.Session.Served() || m.Session.Stats().OpenFiles.Load() > 0 {
		return true
	}
	if w := m.Session.Waiting(); w.Files > 0 {
		return time.Since(w.Since) < writable.UnmountedRetryTime
	}
	ctx, cancel := context.WithTimeout(context.Background(), releaseWait)
	defer cancel()
	return m.Session.AwaitUploads(ctx) != nil || ctx.Err() != nil
}

// Detach lazily unmounts every mount that the keeper does not hold, including mounts that are still being created. A
// process calls it when it must exit without an orderly shutdown.
func (mgr *Manager) Detach() {
	kept := slices.DeleteFunc(mgr.table.running(), func(m *Mount) bool { return !mgr.survivesExit(m) })
	for _, dir := range mgr.table.dirs() {
		if slices.ContainsFunc(kept, func(m *Mount) bool { return m.Dir == dir }) {
			continue
		}
		if e, _, err := fuse.MountOn(dir); err != nil || e.Ours() { // UnmountDir checks again
			if err := fuse.UnmountDir(dir, true); err != nil {
				mgr.log.Error("cannot detach mount", "dir", dir, "error", err)
			}
		}
	}
}
