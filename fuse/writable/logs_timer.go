package writable

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// An urgency says whether the retries of a log that a caller is waiting for are limited by retryBytesPerSecond.
type urgency int

const (
	whenDue urgency = iota
	atOnce
)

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
		s.isTorn() && errors.Is(storeErr, errNoCopy):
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
	content.Saved = n.staged.Saved
	n.upload.Lock()
	return content, s, nil
}

// uploadCopy stores content, which was copied from n when n had the state copied. It requires n.upload.
func (l logUploader) uploadCopy(n *node, content *staging.File, copied state) error {
	if err := l.objects.checkAttempt(l.ctx, n); err != nil {
		return err
	}
	sum, err := checksumOf(content)
	if err != nil {
		return err
	}
	begin := func() (end func()) {
		l.nodes.update(n, func(s *state) { s.Attempt = attempt{content.Size(), sum} })
		return func() {}
	}
	v := &save{node: n, content: content, of: copied, target: l.nodes.state(n).info(), begin: begin}
	info, err := l.objects.save(l.ctx, v)
	if err == nil {
		l.objects.recordStore(n, copied.Changes, info, v.target)
	}
	return err
}

// awaitUpload waits for the periodic store of a log. No other starts while the caller holds n.content.
func (n *node) awaitUpload() {
	n.upload.Lock()
	defer n.upload.Unlock()
}
