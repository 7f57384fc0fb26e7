package writable

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// logInterval is the least time between two stores of a log. One log for each of 10,000 ranks
	// then takes 1,000 of the 3,500 writes per second that S3 allows a prefix.
	logInterval = 10 * time.Second
	// logBytesPerSecond limits the average upload rate of a log, which is stored whole each time, to 8.6 GB a day.
	logBytesPerSecond = 100_000
	// retryBytesPerSecond is the same limit for failed stores, which rarely send the whole file.
	retryBytesPerSecond = 1 << 20
	// maxDeferredStores bounds the staging files that stay open to save uploads. Further closes store at once.
	maxDeferredStores = 1024
	// parallelLogs stores the logs of 1,000 processes within logInterval at a latency of 100 ms.
	parallelLogs = 16
)

// An urgency says whether the retries of a log that a caller is waiting for are limited by retryBytesPerSecond.
type urgency int

const (
	whenDue urgency = iota
	atOnce
)

// detectLog marks the file as a log if a write appends to it, or sends text to a standard stream.
// Binary output, such as that of tar or dd, is of no use unless it is complete.
func (f file) detectLog(w *writer, in *gofuse.WriteIn, data []byte) {
	s := f.current()
	if s.Log {
		return
	}
	isLog := in.Flags&syscall.O_APPEND != 0
	isFirst := w.Stake != author || s.Size == 0
	if !isLog && isFirst && bytes.IndexByte(data, 0) < 0 {
		isLog = s.Redirected || f.isStandardStream(in.Pid)
	}
	if isLog && f.fs.mayBeLog(s.key) {
		f.update(func(s *state) { s.Log = true })
	}
}

func (f file) isStandardStream(thread uint32) bool {
	held, _ := f.descriptors(thread) // an error gives none
	return onlyStandardStreams(held)
}

// onlyStandardStreams reports whether a process holds a file as nothing but its standard output or
// error. A shell also uses those for a moment when it writes to another descriptor.
func onlyStandardStreams(descriptors []int) bool {
	isOther := func(fd int) bool { return fd != syscall.Stdout && fd != syscall.Stderr }
	return len(descriptors) > 0 && !slices.ContainsFunc(descriptors, isOther)
}

// isDue reports whether another store of a log stays within logBytesPerSecond.
func (s state) isDue(now time.Time) bool {
	return s.sinceStore(now) >= time.Duration(min(s.Size, s.StoredSize)/logBytesPerSecond)*time.Second
}

// sinceStore returns the time since the last store. The clock may have been set back.
func (s state) sinceStore(now time.Time) time.Duration {
	return now.Sub(time.Unix(0, s.StoredAt)).Abs()
}

// isBetweenStores reports whether the interval since the last store of a log is still running.
func (s state) isBetweenStores(now time.Time) bool {
	return s.Deferred || s.Attempt != attempt{} || s.sinceStore(now) < logInterval || !s.isDue(now)
}

// isLazy reports whether a close may succeed and leave the changes of a file to the timer.
func (c *core) isLazy(s state) bool {
	return s.Log && s.Appended && s.unsaved() && c.cfg.LazyAppends.Match(s.key)
}

// awaitsTimer reports whether the changes must be kept although the file may have no writer.
func (s state) awaitsTimer() bool { return s.Deferred && s.needsNoClose() }

// isOrphan reports whether the file has only the data of killed writers, and has lost its name.
func (s state) isOrphan() bool { return s.unsaved() && !s.Writing && !s.Attached && s.Size > 0 }

// deferStore leaves the changes of a log or of killed writers to the timer. cause is the error of a store, or nil.
func (f file) deferStore(cause error) {
	if cause != nil {
		f.overdue.CompareAndSwap(nil, f.fs.newWait(f.node, cause))
	}
	if f.current().Deferred {
		return
	}
	f.acknowledge()
	f.fs.chargeDeferred()
	f.update(func(s *state) {
		s.Deferred = true
		s.Lookups++
	})
}

func (c *core) chargeDeferred() {
	c.deferredStores.Add(1)
	c.cfg.Descriptors.Force(1)
}

func (f file) endDeferral() {
	f.update(func(s *state) { s.Deferred = false })
	if !f.current().needsNoClose() { // a new writer has taken over the changes
		f.overdue.Store(nil)
	}
	_ = f.conclude(nil)
	f.closeIfUnused()
	f.fs.deferredStores.Add(-1)
	f.fs.cfg.Descriptors.Release(1)
	f.fs.nodes.forget(f.current().ID, 1)
}

// needsTimer reports whether a sync must ask the timer to store the file or set it aside, because it may never be
// closed.
func (s state) needsTimer() bool { return s.needsNoClose() || s.isOrphan() }

// requestSync makes the timer handle the current changes at once.
func (c *core) requestSync() {
	for _, n := range c.nodes.beingWritten() {
		c.nodes.update(n, func(s *state) {
			if s.needsTimer() {
				s.Awaited = s.Changes
			}
		})
	}
	select {
	case c.syncs <- struct{}{}:
	default:
	}
}

// countAwaited returns the number of files that requestSync has marked and the timer has yet to handle.
func (c *core) countAwaited() (count int) {
	for _, n := range c.nodes.beingWritten() {
		if s := c.nodes.state(n); s.Awaited != 0 && s.needsTimer() {
			count++
		}
	}
	return count
}

// AwaitLogs starts storing the current changes to all logs, and waits until they are stored. It tolerates failing
// stores for the duration grace, and then returns an error. It also returns an error if ctx is done.
func (c *core) AwaitLogs(ctx context.Context, grace time.Duration) error {
	c.requestSync()
	for start := time.Now(); c.countAwaited() > 0; {
		if w := c.Waiting(); isFailure(w.Err) && time.Since(start) >= grace {
			return errors.New(w.String())
		}
		if err := backoff.Sleep(ctx, drainPoll); err != nil {
			return err
		}
	}
	return nil
}

// A logUploader stores logs periodically, without a request from their writers. Other comments call it the timer. It
// also retries the store of a killed writer's file after the first attempt has failed.
type logUploader struct{ *core }

// tendFiles periodically stores logs and removes dead writers, until ctx is done.
func (l logUploader) tendFiles(ctx context.Context) {
	for {
		u := whenDue
		select {
		case <-time.After(logInterval):
		case <-l.syncs:
			u = atOnce
		case <-ctx.Done():
			return
		}
		l.forEachOpen(func(n *node) { l.tidy(n, l.storeLog(n, u)) })
	}
}

// forEachOpen calls visit concurrently for the files that are being written.
func (l logUploader) forEachOpen(visit func(*node)) {
	var group errgroup.Group
	group.SetLimit(parallelLogs)
	for _, n := range l.nodes.beingWritten() {
		group.Go(func() error {
			visit(n)
			return nil
		})
	}
	_ = group.Wait() // there are no errors
}

// tidy cleans up what no request will: it discards changes that can never be stored, and removes dead writers. storeErr
// is the result of storeLog.
func (l logUploader) tidy(n *node, storeErr error) {
	defer l.lockNode(l.nodes.state(n).ID)()
	if !n.content.TryLock() { // a long upload must not delay the logs
		return
	}
	defer n.content.Unlock()
	file := file{n, l.core}
	s := file.current()
	switch {
	case s.awaitsTimer() && (errors.Is(storeErr, objstore.ErrChanged) || errors.Is(storeErr, ErrUnusable)),
		s.Torn && errors.Is(storeErr, errNoCopy):
		_ = file.discard(storeErr)
	case s.isOrphan(): // until a sync, a child that has inherited a descriptor can complete it
		if s.Awaited != 0 {
			_ = file.discard(errKilled)
		}
	case !s.isNew() && len(file.dead(n.writers)) == len(n.writers):
		// The kernel drops the open of a process that is killed during a restart, although the previous
		// daemon may have served it.
		_ = file.removeVanished(slices.Clone(n.writers)) // a loss is logged
		file.closeIfUnused()
	}
	if s.Deferred && !file.current().awaitsTimer() {
		file.endDeferral()
	}
}

// storeLog stores a copy of n if it is a log with changes that is due or awaited. Writes continue during the
// upload. After a failure, a later call tries again.
func (l logUploader) storeLog(n *node, u urgency) error {
	s := l.nodes.state(n)
	isDue := s.isDue(time.Now()) || n.overdue.Load() != nil
	isClosing, _ := l.closeStatus(n)
	if !s.needsNoClose() || (s.Awaited == 0 && (isClosing || !isDue)) {
		return nil
	}
	l.storing.Add(1)
	defer l.storing.Add(-1)
	defer l.lockNode(s.ID)()
	content, s, err := l.beginUpload(n, u)
	if content != nil {
		err = l.uploadCopy(n, content, s)
		content.Close()
		n.upload.Unlock()
	}
	if !l.stopped() {
		l.reportFailure(n, err)
	}
	return err
}

// reportFailure logs the error of a store that will be repeated, if any, and passes it to [core.Waiting].
func (l logUploader) reportFailure(n *node, err error) {
	if err == nil {
		return
	}
	l.cfg.Logger.Warn("cannot store a log; retrying later", "key", l.nodes.state(n).key, "error", err)
	if w := n.overdue.Load(); w != nil {
		w.cause.Store(&err)
	}
}

// beginUpload prepares the store of a log that is due. It returns a copy of the log and the state at the time of the
// copy, with n.upload locked. If the returned copy is nil, there is nothing to upload and n.upload is not locked.
func (l logUploader) beginUpload(n *node, u urgency) (*staging.File, state, error) {
	n.content.Lock()
	defer n.content.Unlock()
	n.awaitUpload()
	s := l.nodes.state(n)
	if !s.needsNoClose() || ((u == whenDue || s.Awaited == 0) && time.Now().Before(n.nextUpload)) {
		return nil, s, nil
	}
	n.nextUpload = time.Now().Add(time.Duration(s.Size/retryBytesPerSecond) * time.Second)
	if s.Deferred || s.Awaited != 0 {
		n.overdue.CompareAndSwap(nil, l.newWait(n, nil))
	}
	if err := (file{n, l.core}).rememberAttempt(); err != nil {
		return nil, s, err
	}
	content, err := l.cfg.Backend.Create()
	if err != nil {
		return nil, s, err
	}
	if err := content.CopyFrom(l.ctx, n.staged); err != nil {
		content.Close()
		if s.Deferred || s.Awaited != 0 { // there may never be room for a copy
			err = file{n, l.core}.commit(l.ctx)
		}
		return nil, s, err
	}
	content.IsLog = s.Log
	n.upload.Lock()
	return content, s, nil
}

// uploadCopy stores content, which was copied from n when n had the state copied. It requires n.upload.
func (l logUploader) uploadCopy(n *node, content *staging.File, copied state) error {
	if err := l.objects.checkAttempt(l.ctx, n); err != nil {
		return err
	}
	if err := l.objects.prepareStore(l.ctx, n, content, copied); err != nil {
		return err
	}
	s := l.nodes.state(n)
	sum, err := checksumOf(content)
	if err != nil {
		return err
	}
	l.nodes.update(n, func(s *state) { s.Attempt = attempt{content.Size(), sum} })
	info, err := l.objects.put(l.ctx, content, s.info(), s.Attempt)
	if err == nil {
		l.objects.recordStore(n, copied.Changes, info, s.info())
	}
	return err
}

// awaitUpload waits for the periodic store of a log. No other starts while the caller holds n.content.
func (n *node) awaitUpload() {
	n.upload.Lock()
	defer n.upload.Unlock()
}
