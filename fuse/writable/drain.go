package writable

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

// drainPoll is short so that a drain notices the pause between two files of a save.
const drainPoll = time.Millisecond

var errMountEnded = errors.New("the mount ended while the file was open")

// AwaitUploads waits until no close, fsync or rename is running, so that the next process need not
// repeat one. The mount must keep serving requests meanwhile. It gives up, with an error that wraps the
// cause, when ctx is done or a close is waiting after a failure.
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
	f.logs.storeAllLogs(ctx) // the wait may use up ctx
	for waited := false; ; waited = true {
		if err := f.awaitStores(ctx); err != nil {
			return err
		}
		n := f.findUnfinished()
		if n == nil && waited {
			f.logs.storeAllLogs(ctx)
		}
		if n == nil {
			return nil
		}
		for f.nodes.state(n).unfinished() {
			if err := backoff.Sleep(ctx, drainPoll); err != nil {
				return fmt.Errorf("%q is not stored: %w", f.nodes.state(n).key, err)
			}
		}
	}
}

// unfinished reports whether only a close can store the changes of the node.
func (s state) unfinished() bool { return s.Writing && s.unsaved() && !s.Log }

func (f *FS) findUnfinished() *node {
	for _, n := range f.nodes.beingWritten() {
		if f.nodes.state(n).unfinished() {
			return n
		}
	}
	return nil
}

// isRetryable reports whether a store has failed in a way that another attempt can overcome.
func isRetryable(err error) bool {
	return err != nil && !errors.Is(err, objstore.ErrChanged) && !errors.Is(err, ErrUnusable) &&
		!errors.Is(err, errDiscarded)
}

// End tries for a limited time to store the logs and closed files of a mount that no process will resume, and
// drops its other files. No request may be running.
func (f *FS) End() {
	f.background.Wait()
	var size int64
	for _, n := range f.nodes.beingWritten() {
		size += f.nodes.state(n).Size
	}
	ctx, cancel := context.WithTimeout(context.Background(), rescueTimeout+maxStoreTime(size))
	defer cancel()
	f.logs.forEachOpen(func(n *node) {
		_ = f.store(n, func(file file) error { // the loss is recorded below
			file.keepNewText(n.writers)
			closed := file.findWriter(func(w *writer) bool { return w.Role == departed && w.Stake >= truncator })
			if closed == nil && !file.current().Log {
				return nil
			}
			err := file.commit(ctx)
			for file.current().Log && isRetryable(err) && backoff.Sleep(ctx, watchInterval) == nil {
				err = file.commit(ctx)
			}
			return err
		})
	})
	for _, n := range f.nodes.byID {
		file := file{n, f.core}
		if file.current().unsaved() {
			file.recordLoss(errMountEnded)
		}
		file.closeStaged()
	}
}
