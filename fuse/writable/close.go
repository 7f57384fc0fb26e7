package writable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/process"
)

const (
	// The pause between two attempts of a close grows from minClosePause to maxClosePause. The 80,000 ranks
	// of a large job then send about as many requests as three S3 prefixes allow.
	minClosePause = 250 * time.Millisecond
	maxClosePause = 10 * time.Second
	// killPoll is the time between two calls of Config.Fate. Most stores end before the first.
	killPoll = 200 * time.Millisecond
	// watchInterval is how often closing.watch checks on a running close.
	watchInterval = time.Second
	// maxExitRetrying is how long the requests of a first attempt must keep failing before kernel.ExitGrace
	// starts. Config.Retrying reports a single failure for less than this.
	maxExitRetrying = 17 * time.Second
	// minStoreBytesPerSecond is a tenth of the rate of one stream to S3.
	minStoreBytesPerSecond = 8 << 20
	// maxEnding bounds core.ending. An entry matters until its thread has closed its files.
	maxEnding = 1024
)

var (
	// ErrUnusable reports that a mount will refuse every further change, including deletions. A [Backend] wraps it in
	// its errors so that a close fails at once instead of retrying.
	ErrUnusable = errors.New("the mount cannot store changes any more")

	errCloseTimeout = errors.New("--close-timeout has passed")
	errExited       = errors.New("the writer has exited during a failure of the origin")
	errSyncFailed   = errors.New("an earlier fsync failed")
	errRestarted    = errors.New("the daemon has restarted")
)

// unlessKilled calls do and returns its result. If a signal kills the thread that sent the request, the context passed
// to do is canceled with the cause errKilled.
func (c *core) unlessKilled(h *gofuse.InHeader, do func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(c.ctx)
	defer cancel(nil)
	caller, done := c.cfg.WithCaller(context.Background(), h) // the thread may be gone before the next poll
	defer done()
	defer backoff.Every(ctx, killPoll, func(context.Context) {
		if caller.Err() != nil || c.cfg.Fate(h) == process.Killed {
			cancel(errKilled)
		}
	})()
	return do(ctx)
}

// graceIsOver reports whether an exiting thread has waited for kernel.ExitGrace. The first call starts the clock.
func (c *core) graceIsOver(thread uint32) bool {
	if !c.isEnding(thread) {
		c.ending.Add(thread, time.Now())
	}
	since, _ := c.ending.Peek(thread)
	return time.Since(since) >= kernel.ExitGrace
}

// isEnding reports whether the thread's grace period started within the last minute. Older records are ignored, because
// thread IDs are reused.
func (c *core) isEnding(thread uint32) bool {
	since, ok := c.ending.Peek(thread)
	return ok && time.Since(since) < time.Minute
}

// A closeState is the state of a closing. All states but the first two are final.
//
//	pausing <--> storing --> done, killed, exited, deferred, suspended or failed
type closeState int

const (
	closeStoring   closeState = iota // an attempt runs under the file's lock
	closePausing                     // an attempt has failed, and no lock is held
	closeDone                        // the file needs nothing more from this writer
	closeKilled                      // a signal has killed the writer
	closeExited                      // the exiting writer cannot wait any longer, so the close goes on without it
	closeDeferred                    // the timer repeats the failed store of a log; only lazy appends report success
	closeSuspended                   // the next daemon repeats the close
	closeFailed                      // the changes are discarded, unless another writer remains
)

// A closing tracks a writer's last close of a file. See "Failed stores" in docs/design/writes.md.
type closing struct {
	fs     *core
	node   *node
	writer *writer
	caller *gofuse.InHeader // of the request that waits for the result, or nil
	cause  error            // why the file is not stored yet, or nil before the first failure
	parent *atomic.Uint32   // of the caller, once it is known; nil without a caller
	// started is when the caller's request arrived. It may then have waited for another close.
	started time.Time
	// staysOpen is set if the process has further descriptors of the file, which may belong to the same handle.
	// The writer then remains until the handle is released or the process has closed them all.
	staysOpen bool
}

// run tries to store the file until the close has a result. It holds no lock between two attempts.
func (c closing) run(ctx context.Context) error {
	if timeout := c.fs.cfg.CloseTimeout; timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, timeout, errCloseTimeout)
		defer cancel()
	}
	wait := c.fs.beginWait(c.node, c.cause)
	defer wait.end()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer c.watch(ctx, wait, cancel)()
	for failures := 0; ; failures++ {
		state := closeStoring
		err := c.fs.store(c.node, func(f file) (err error) {
			state, err = c.attempt(ctx, f)
			return c.enter(state, f, err, wait.describe().Err)
		})
		if state != closePausing {
			return err
		}
		c.cause = err
		wait.fail(err)
		_ = backoff.Sleep(ctx, closePause(failures)) // the next attempt handles the end of ctx
	}
}

func closePause(failures int) time.Duration {
	return backoff.Jitter(backoff.Exponential(minClosePause, maxClosePause, failures))
}

// watch logs a failing close, and cancels it with errExited when its caller must leave. It also cancels a failing
// attempt if the file has lazy appends, or if an unlink is waiting, because the kernel locks the whole directory during
// an unlink.
func (c closing) watch(ctx context.Context, w *wait, cancel context.CancelCauseFunc) (stop func()) {
	healthy := time.Now()
	hasFailed := false
	return backoff.Every(ctx, watchInterval, func(context.Context) {
		d := w.describe()
		hasFailed = hasFailed || isFailure(d.Err)
		// If the origin does not respond, requests fail only at long intervals. So the total time counts too.
		allowed := maxExitRetrying + maxStoreTime(d.Bytes)
		isOverdue := hasFailed && time.Since(w.since) > allowed
		if !isFailure(d.Err) && !isOverdue {
			healthy = time.Now()
			return
		}
		w.log()
		if c.caller != nil && c.fs.cfg.Fate(c.caller) == process.Exiting {
			c.isOrphaned() // notes the parent
		}
		s := c.fs.nodes.state(c.node)
		mustEnd := c.node.unlinks.Load() > 0 || c.fs.isLazy(s)
		if endAttempt := c.node.endAttempt.Load(); endAttempt != nil && mustEnd {
			(*endAttempt)()
		}
		isLasting := isOverdue || isFailure(*w.cause.Load()) || time.Since(healthy) > maxExitRetrying
		if isLasting && c.caller != nil && c.mustLeave(c.fs.cfg.Fate(c.caller)) {
			cancel(errExited)
		}
	})
}

// maxStoreTime returns how long a healthy origin may take to receive size bytes.
func maxStoreTime(size int64) time.Duration {
	return time.Duration(size/minStoreBytesPerSecond) * time.Second
}

// isFailure reports whether the cause of a wait is a failed request.
func isFailure(cause error) bool {
	return cause != nil && !errors.Is(cause, errRestarted) && !errors.Is(cause, errUnmounted)
}

// attempt tries once to store the file, and returns the next state.
func (c closing) attempt(ctx context.Context, f file) (closeState, error) {
	switch {
	case f.current().isLost():
		return closeFailed, errDiscarded
	case !slices.Contains(f.writers, c.writer): // another request has completed the close
		return closeDone, nil
	case errors.Is(context.Cause(ctx), errKilled):
		return closeKilled, nil
	case c.caller != nil && c.fs.isEnding(c.caller.Pid) && c.mustLeave(c.fs.inspections.Fate(c.caller.Pid)):
		return closeExited, nil // an earlier file has used up the grace
	}
	storeCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	f.endAttempt.Store(&cancel)
	backup := &replacement{objects: c.fs.objects}
	err := f.checkLeases(storeCtx, c.writer.Process)
	if err == nil {
		f.isLastClose = len(f.writers) == 1 && !c.staysOpen
		err = f.storeFor(storeCtx, c.writer, c.rule(storeCtx, backup))
		f.isLastClose = false
	}
	backup.finish(err)
	switch {
	case err == nil:
		return closeDone, nil
	case c.fs.stopped():
		return closeSuspended, err
	case f.current().isLost(), errors.Is(err, errSyncFailed), errors.Is(err, ErrUnusable):
		return closeFailed, err
	case c.fs.isLazy(f.current()), f.current().needsNoClose() && errors.Is(context.Cause(ctx), errCloseTimeout):
		return closeDeferred, err
	case errors.Is(context.Cause(ctx), errKilled):
		return closeKilled, nil
	case errors.Is(context.Cause(ctx), errExited):
		return closeExited, nil
	case ctx.Err() != nil:
		return closeFailed, fmt.Errorf("%w: %w", context.Cause(ctx), cmp.Or(c.cause, err))
	case errors.Is(err, errKilled): // the writer relied on another
		return closeFailed, err
	}
	return closePausing, err
}

// enter acts on the results of an attempt, and returns the error for the caller. waitErr is the reason why the
// close has been waiting, or nil.
func (c closing) enter(state closeState, f file, err, waitErr error) error {
	switch state {
	case closeStoring, closePausing, closeSuspended:
	case closeKilled:
		f.storeErr = waitErr
		ctx, cancel := c.fs.cfg.WithCaller(c.fs.ctx, c.caller)
		defer cancel()
		return f.removeKilled(ctx, []*writer{c.writer})
	case closeExited:
		f.closeInBackground(c.writer, cmp.Or(c.cause, errExited))
	case closeDeferred:
		isLazy := c.fs.isLazy(f.current())
		f.deferStore(cmp.Or(waitErr, err))
		f.removeWriter(c.writer)
		_ = f.conclude(nil)
		if isLazy {
			return nil
		}
	case closeDone, closeFailed:
		if state == closeDone && c.staysOpen && c.writer.Role != departed && slices.Contains(f.writers, c.writer) {
			c.writer.Role = heir // a child must not leave its changes to this writer
			f.setStake(c.writer, noStake)
			c.fs.nodes.updateWriter(c.writer)
			return nil
		}
		f.removeWriter(c.writer)
		return f.conclude(err)
	}
	return err
}

// mustLeave reports whether the caller is exiting and has used up its grace. The kernel drops the signals
// of such a process, so nothing else could end its wait.
func (c closing) mustLeave(fate process.Fate) bool {
	return fate == process.Exiting && c.fs.graceIsOver(c.caller.Pid) && !c.wouldMislead()
}

// wouldMislead reports whether a program that starts after the caller's exit could miss the file's changes.
// It cannot if the origin does not answer, or if the caller's parent no longer waits to start one.
func (c closing) wouldMislead() bool {
	s := c.fs.nodes.state(c.node)
	if !s.unsaved() || time.Since(c.started) > maxKilledWait {
		return false
	}
	if c.isOrphaned() {
		return false
	}
	ctx, cancel := context.WithTimeout(c.fs.ctx, kernel.ExitGrace)
	defer cancel()
	_, err := c.fs.objects.findObject(ctx, s.key)
	return err == nil
}

// isOrphaned reports whether the caller's parent has changed since the first call.
func (c closing) isOrphaned() bool {
	parent := process.Inspect(c.fs.inspections, func() uint32 { return process.Parent(c.caller.Pid) })
	c.parent.CompareAndSwap(0, parent)
	return parent != c.parent.Load()
}

// closeInBackground continues the close of w without its process. cause may be nil.
func (f file) closeInBackground(w *writer, cause error) {
	if w.Role == departed {
		return
	}
	f.update(func(s *state) {
		s.Lookups++   // the kernel may forget the node meanwhile
		w.Process = 0 // under table.mu, for isWrittenBy
	})
	f.acknowledge()
	w.Role = departed
	w.thread = 0
	f.fs.nodes.updateWriter(w)
	f.fs.finishClose(f.node, w, cause)
}

// finishClose starts the close of a departed writer.
func (c *core) finishClose(n *node, w *writer, cause error) {
	c.goStore(func() {
		if isFailure(cause) { // the closes of duplicate descriptors need the lock too
			_ = backoff.Sleep(c.ctx, watchInterval)
		}
		_ = closing{fs: c, node: n, writer: w, cause: cause}.run(c.ctx) // a loss is logged
		n.content.Lock()
		defer n.content.Unlock()
		if !slices.Contains(n.writers, w) {
			file{n, c}.closeIfUnused()
			c.nodes.forget(c.nodes.state(n).ID, 1)
		}
	})
}

// goStore runs the store of a staging file for which no caller waits.
func (c *core) goStore(store func()) {
	c.unattended.Add(1)
	c.cfg.Descriptors.Force(1)
	c.background.Go(func() {
		defer c.unattended.Add(-1)
		defer c.cfg.Descriptors.Release(1)
		store()
	})
}
