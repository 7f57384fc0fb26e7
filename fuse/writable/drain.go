package writable

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

// drainPoll is how often a drain checks for running stores. It is short enough to catch the pause between two files of
// a save.
const drainPoll = time.Millisecond

// UnmountedRetryTime is how long a mount keeps retrying failed stores after its last user has gone. It is long enough
// for a brief outage. A longer time would have a cost in Kubernetes: until the retries end, the mount of a deleted Pod
// counts toward its namespace's mount limit, and delays draining the node.
const UnmountedRetryTime = 3 * time.Minute

var (
	errMountEnded = errors.New("the mount ended before the file was stored")
	errUnmounted  = errors.New("the upload has outlasted its mount")
)

// AwaitUploads waits until no close, fsync or rename is running, so that the next daemon need not repeat one after a
// handover. The mount must keep serving requests meanwhile. AwaitUploads fails if ctx is done, or if a close is
// retrying a failed store. The error wraps the cause.
func (f *FS) AwaitUploads(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer backoff.Every(ctx, drainPoll, func(context.Context) {
		if err := f.Waiting().Err; isFailure(err) {
			cancel(err)
		}
	})()
	return f.awaitStores(ctx)
}

func (f *FS) awaitStores(ctx context.Context) error {
	for f.storing.Load() > 0 {
		if err := backoff.Sleep(ctx, drainPoll); err != nil {
			return fmt.Errorf("a close, fsync or rename is running: %w", context.Cause(ctx))
		}
	}
	return nil
}

// Drain prepares for the end of the mount. It stores the open logs, and waits until all other files
// with changes are closed. The mount must keep serving requests meanwhile. If ctx is done first, the
// error names what is unfinished, and the mount must end.
func (f *FS) Drain(ctx context.Context) error {
	_ = f.AwaitLogs(ctx, 0) // End tries again, but the wait below may leave it little time
	for {
		if err := f.awaitStores(ctx); err != nil {
			return err
		}
		open := f.nodes.beingWritten()
		i := slices.IndexFunc(open, func(n *node) bool { return f.nodes.state(n).unfinished() })
		if i < 0 {
			return nil
		}
		n := open[i]
		for f.nodes.state(n).unfinished() {
			if err := backoff.Sleep(ctx, drainPoll); err != nil {
				return fmt.Errorf("%q is not stored: %w", f.nodes.state(n).key, err)
			}
		}
	}
}

// unfinished reports whether the node has changes that will not be stored until a writer closes it.
func (s state) unfinished() bool { return s.Writing && s.unsaved() && !s.Log }

// End shuts down a mount that no later process will resume. No request may be running. End stores the log files and the
// closed files, and treats the writers of all other files as killed.
//
// It retries failed stores for up to UnmountedRetryTime, plus the time allowed for the uploads. If ctx is done earlier,
// End gives up shortly afterwards. Files that it cannot store stay on the local disk; see [file.acknowledge].
func (f *FS) End(ctx context.Context) {
	f.background.Wait()
	var size int64
	for _, n := range f.nodes.beingWritten() {
		file := file{n, f.core}
		closed := file.findWriter(func(w *writer) bool { return w.Role == departed && w.Stake >= truncator })
		if closed == nil {
			file.markKilled(n.writers)
		}
		if closed != nil || file.current().needsNoClose() {
			file.update(func(s *state) {
				s.Log = s.Log || s.content != contentKilled
				s.Deferred = true
			})
			file.acknowledge()
			n.overdue.Store(f.newWait(n, errUnmounted))
			size += file.current().Size
		}
	}
	storeCtx, cancel := context.WithTimeout(context.Background(), UnmountedRetryTime+maxStoreTime(size))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(rescueTimeout+maxStoreTime(size), cancel) })()
	for failures := 0; ; failures++ {
		f.logs.forEachOpen(func(n *node) {
			f.logs.reportFailure(n, f.store(n, func(file file) error { return file.end(storeCtx) }))
		})
		if len(f.nodes.beingWritten()) == 0 {
			break
		}
		_ = backoff.Sleep(storeCtx, closePause(failures)) // the next pass handles the end of storeCtx
	}
	for _, n := range f.nodes.keptFiles() {
		file{n, f.core}.endKeeping()
	}
	f.background.Wait() // Close would cut the rescues short
	releaseCtx, cancelRelease := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancelRelease()
	f.leases.ReleaseAll(releaseCtx)
	for _, n := range f.nodes.byID {
		file{n, f.core}.closeStaged()
	}
}

// end stores the file if it can be stored without a close, and then invalidates its node. After an error, the call must
// be repeated.
func (f file) end(ctx context.Context) error {
	cause := errMountEnded
	if f.current().needsNoClose() {
		err := f.commit(ctx)
		if errors.Is(err, objstore.ErrChanged) || errors.Is(err, errNoCopy) {
			cause = err
		} else if err != nil && ctx.Err() == nil && !errors.Is(err, ErrUnusable) {
			return err
		}
	}
	if f.current().unsaved() {
		f.recordLoss(cause)
	}
	f.invalidate()
	f.update(func(s *state) { s.Deferred = false })
	return nil
}
