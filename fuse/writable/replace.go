package writable

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/objstore"
)

// These limits distinguish a writer that races with another one from a stalled writer whose job has been restarted.
// Only the former may overwrite the other's version. See "The last writer wins" in docs/design/writes.md.
const (
	// maxReplaceAge limits the time from the open to the close, in addition to maxStoreTime.
	maxReplaceAge = 30 * time.Second
	// maxRaceAge limits that time for a close that succeeds even if it cannot copy what it replaces. With a slightly
	// later open, its writer would have overwritten the same version without any conflict.
	maxRaceAge = 2 * time.Second
	// maxPromptStore limits the duration of a store, in addition to maxStoreTime. It is shorter than the timeout for an
	// origin that does not respond.
	maxPromptStore = 10 * time.Second
	// maxPromptRetry limits a store that has had an error. S3 answers simultaneous writes of one key with errors.
	maxPromptRetry = 2 * time.Second
	// maxSlowedStore limits a store that the origin has asked to slow down. GCS and R2 take one change a second for a
	// name, so the writers of one file wait for each other.
	maxSlowedStore = 5 * time.Minute
)

// The pause of a writer that keeps losing grows from minRacePause, about one round trip, to maxRacePause. Without
// it, the requests would grow with the square of the number of writers.
const (
	minRacePause = 50 * time.Millisecond
	maxRacePause = 5 * time.Second
)

func racePause(losses int) time.Duration {
	return backoff.Jitter(backoff.Exponential(minRacePause, maxRacePause, losses))
}

// noteOpenFlags lets the close of w replace the version of another mount, if w has opened the file to replace it.
func (f file) noteOpenFlags(w *writer, flags uint32) {
	if flags&(syscall.O_TRUNC|syscall.O_EXCL|syscall.O_APPEND) == syscall.O_TRUNC {
		w.TruncatedAt = time.Now().UnixNano()
		f.fs.nodes.updateWriter(w)
		f.noteOpened(w)
	}
}

// noteOpened makes the stores of the file record when w opened it, if that was to replace it.
func (f file) noteOpened(w *writer) {
	if f.staged != nil && w.TruncatedAt != 0 {
		f.staged.Saved.Opened = time.Unix(0, w.TruncatedAt)
	}
}

// rule returns the rule for the attempt that is about to start, or nil if any conflict fails it. The rule uses r to
// back up the versions that it allows the attempt to overwrite.
func (c closing) rule(ctx context.Context, r *replacement) replaceRule {
	hasFailed := c.cause != nil && !objstore.IsSlowdown(c.cause)
	if c.caller == nil || hasFailed || !c.mayReplace(time.Since(c.started)) {
		return nil
	}
	return func(current objstore.Info, took time.Duration) bool {
		if current.ETag == "" || !c.mayReplace(took) || c.fs.inspections.Fate(c.caller.Pid) != process.Running {
			return false
		}
		opened, err := c.fs.objects.openedAt(ctx, current.Key)
		if err != nil {
			return false
		}
		if opened.After(time.Unix(0, c.writer.TruncatedAt)) {
			c.node.isSuperseded = true
			return false
		}
		if opened.IsZero() && !c.isPrompt(took) { // only the times of the opens tell a rival from a successor
			return false
		}
		isRace := c.age() <= maxRaceAge && c.fs.nodes.state(c.node).Size > 0
		if isRace {
			r.tryCopy(ctx, current)
			return true
		}
		// The writer may be closing half a file after a signal, or an empty one as in prepareEmpty.
		err = r.copyNow(ctx, current)
		return err == nil || errors.Is(err, objstore.ErrChanged) // the next store finds the newer version
	}
}

// age returns the time from the open to the close. It is decades if the writer has not opened the file to replace it.
func (c closing) age() time.Duration { return c.started.Sub(time.Unix(0, c.writer.TruncatedAt)) }

// mayReplace reports whether the close may overwrite another mount's version. It must store a complete new file, and
// neither the file's age nor took, the duration of the last step, may exceed the limits above.
func (c closing) mayReplace(took time.Duration) bool {
	s := c.fs.nodes.state(c.node)
	if s.Log || s.isTorn() || c.age() > maxReplaceAge+maxStoreTime(s.Size) {
		return false
	}
	_, failure := c.fs.closeStatus(c.node)
	return c.isPrompt(took) || (objstore.IsSlowdown(failure) && time.Since(c.started) <= maxSlowedStore)
}

// isPrompt reports whether the close has not had to wait for the origin.
func (c closing) isPrompt(took time.Duration) bool {
	_, failure := c.fs.closeStatus(c.node)
	allowed := maxPromptRetry
	if failure == nil {
		allowed = maxPromptStore + maxStoreTime(c.fs.nodes.state(c.node).Size)
	}
	return c.cause == nil && took <= allowed
}

func (o objectWriter) openedAt(ctx context.Context, key string) (opened time.Time, err error) {
	err = o.origin.modify(func(w objstore.Namespace) error {
		opened, err = w.OpenedAt(ctx, key)
		return err
	})
	return opened, err
}

// yield ends a save whose file another writer has opened later and stored already. The save counts as made before that
// one, so its close succeeds, and its content is backed up like a version that a close replaces.
func (f file) yield(ctx context.Context) {
	s := f.current()
	o := f.fs.objects
	outcome := "its content was too large to copy"
	if s.Size <= maxRescuedBytes {
		ctx, cancel := context.WithTimeout(ctx, optionalCopyTimeout+maxStoreTime(s.Size))
		defer cancel()
		to := o.previousKey(s.key)
		w, err := o.unsavedWriter()
		if err == nil {
			err = putCopy(ctx, w, f.staged, to)
		}
		outcome = fmt.Sprintf("no copy of its content could be made: %v", err)
		if err == nil {
			o.trimCopies(ctx, w, to)
			outcome = fmt.Sprintf("its content was copied to %q", o.pathOf(to))
		}
	}
	o.cfg.Backend.Stats().Replaced.Add(1)
	o.noteReplaced(fmt.Sprintf("a save of %q has given way to a writer that opened the file later; %s",
		o.pathOf(s.key), outcome))
	f.update(func(s *state) {
		s.adopt(objstore.Info{ETag: joinedTag, Size: s.Size})
		s.become(contentStored)
		detach(s)
	})
	for _, w := range f.writers {
		f.setStake(w, noStake)
	}
}
