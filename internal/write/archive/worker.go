package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/observe/report"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// pollInterval is how often a node reads the status of a queue that has entries.
	pollInterval = time.Second
	// idlePoll is how often an idle mount looks for changes whose own nodes have failed.
	idlePoll = 15 * time.Second
	// maxRetryDelay also bounds the time for which no node checks the size of the queue.
	maxRetryDelay = 10 * time.Second
	// draftSuffix marks a spec that is being written.
	draftSuffix = ".new"
)

// A worker follows one queue for the mounts of one tenant on a node, and leads it when no other does.
type worker struct {
	service *Service
	id      string // the same in the next process
	token   string // names this worker as the leader
	tenant  string
	wake    chan struct{}

	// Guarded by service.mu.
	mounts   int
	accesses []*Access // of the mounts, newest first, or of the last one that has ended
	seen     view

	// Owned by run.
	savedSpec []byte
	heartbeat uint64
	renewed   time.Time // when heartbeat was first seen
	failures  int       // consecutive failed terms
	retryAt   time.Time
	cleanUp   sync.Once

	capabilities objstore.Capabilities // of the archive; nil until they are known
}

func newWorker(s *Service, id string, a *Access) *worker {
	return &worker{
		service:  s,
		id:       id,
		token:    rand.Text(),
		tenant:   a.Tenant,
		wake:     make(chan struct{}, 1),
		accesses: []*Access{a},
		renewed:  time.Now(),
	}
}

// addMount requires service.mu.
func (w *worker) addMount(a *Access) {
	if w.mounts == 0 {
		if last := w.accesses[0]; last != a {
			last.Release()
		}
		w.accesses = nil
	}
	w.mounts++
	w.accesses = slices.Insert(w.accesses, 0, a)
	w.hurry()
}

func (w *worker) removeMount(a *Access) {
	w.service.mu.Lock()
	defer w.service.mu.Unlock()
	w.mounts--
	if w.mounts > 0 {
		w.accesses = slices.DeleteFunc(w.accesses, func(other *Access) bool { return other == a })
		a.Release()
	}
	w.hurry()
}

// access returns different credentials for successive attempts, if there are any.
func (w *worker) access(attempt int) *Access {
	w.service.mu.Lock()
	defer w.service.mu.Unlock()
	return w.accesses[attempt%len(w.accesses)]
}

// hurry ends the wait of an idle worker.
func (w *worker) hurry() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

func (w *worker) current() view {
	w.service.mu.Lock()
	defer w.service.mu.Unlock()
	return w.seen
}

func (w *worker) observe(change func(*view)) {
	w.service.mu.Lock()
	defer w.service.mu.Unlock()
	change(&w.seen)
}

func (w *worker) noteClock(clock uint64) {
	w.observe(func(v *view) { v.clock = max(v.clock, clock) })
}

// noteChange records that a mount has moved the queue's clock.
func (w *worker) noteChange(clock uint64) {
	w.noteClock(clock)
	w.hurry()
}

func (w *worker) backlog() report.Backlog {
	a := w.access(0)
	v := w.current()
	b := report.Backlog{URI: a.uri(), Dir: a.queuePath(), Error: v.problem()}
	if v.Done < v.clock {
		b.Changes = max(1, v.Changes)
		b.Bytes = v.Bytes
		b.LocalBytes = v.Bytes
	} else {
		b.Error = cmp.Or(b.Error, v.gapMessage())
	}
	if b.Changes > 0 && v.Oldest > 0 {
		b.AgeSeconds = max(0, time.Since(time.Unix(0, v.Oldest)).Seconds())
	}
	return b
}

// run follows the queue until ctx is done or the node has no more use for it.
func (w *worker) run(ctx context.Context) {
	defer func() { w.access(0).Release() }()
	for ctx.Err() == nil {
		w.saveSpec()
		w.step(ctx)
		if ctx.Err() == nil && w.retire() {
			return
		}
		if v := w.current(); v.hasWork() || v.err != nil {
			_ = backoff.Sleep(ctx, pollInterval)
		} else {
			_ = backoff.SleepOrWake(ctx, idlePoll, w.wake)
		}
	}
	w.saveSpec()
	if b := w.backlog(); b.Changes > 0 {
		w.service.cfg.Logger.Warn("the node stops before the archive has all changes; any node that mounts the "+
			"directory continues", "archive", b.URI, "changes", b.Changes)
	}
}

// step reads the state of the queue, and leads it if it needs a leader.
func (w *worker) step(ctx context.Context) {
	before := w.current()
	q, err := openQueue(w.service.cfg.Origins, w.access(w.failures))
	v := view{err: err}
	if err == nil {
		defer q.close()
		v = q.view(ctx)
	}
	if v.err != nil {
		w.observe(func(seen *view) { seen.err = v.err })
		return
	}
	w.observe(func(seen *view) {
		seen.status = v.status
		if seen.clock == before.clock || seen.clock < v.clock { // a mount may have just moved it further
			seen.clock = v.clock
		}
		if w.failures == 0 || !v.hasWork() || v.Heartbeat != w.heartbeat {
			seen.err = nil
		}
	})
	if v.Heartbeat != w.heartbeat {
		w.heartbeat = v.Heartbeat
		w.renewed = time.Now()
	}
	hasLeader := v.Leader != "" && v.Leader != w.token && time.Since(w.renewed) < takeoverTime
	if !v.hasWork() || hasLeader || time.Now().Before(w.retryAt) && !v.Trim {
		return
	}
	err = w.lead(ctx, q, v.Heartbeat)
	switch {
	case err == nil:
		w.failures = 0
	case ctx.Err() == nil && !errors.Is(err, errNotLeader):
		w.service.cfg.Logger.Error("cannot copy to the archive; retrying", "archive", q.uri(), "error", err)
		w.retryAt = time.Now().Add(backoff.Exponential(time.Second, maxRetryDelay, w.failures))
		w.failures++
	}
}

// retire removes the worker and its spec if it has no mount, and either no work or too many siblings.
func (w *worker) retire() bool {
	s := w.service
	mayRetire := func() bool {
		isIdle := w.seen.err == nil && !w.seen.hasWork() || errors.Is(w.seen.err, errNoQueue)
		return w.mounts == 0 && (isIdle || w.tenant != "" && s.unmounted(w.tenant) > maxUnmounted)
	}
	s.mu.Lock()
	isDue := mayRetire()
	s.mu.Unlock()
	if !isDue {
		return false
	}
	if s.cfg.StateDir != "" { // first, because a successor has the same file
		_ = os.Remove(filepath.Join(s.cfg.StateDir, w.id)) // the next process would only retire again
		w.savedSpec = nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !mayRetire() {
		w.hurry()
		return false
	}
	if w.seen.hasWork() {
		s.cfg.Logger.Warn("this node stops copying to an archive; mount its directory to continue",
			"archive", w.accesses[0].uri())
	}
	delete(s.workers, w.id)
	return true
}

// saveSpec lets the next process continue without a mount. The file is not synced: without it, the queue
// only waits for a mount.
func (w *worker) saveSpec() {
	stateDir := w.service.cfg.StateDir
	spec := w.access(0).Spec()
	if stateDir == "" || spec == nil || bytes.Equal(spec, w.savedSpec) {
		return
	}
	w.savedSpec = spec
	name := filepath.Join(stateDir, w.id)
	err := ignore(os.Mkdir(stateDir, 0o700), fs.ErrExist)
	if err == nil {
		err = os.WriteFile(name+draftSuffix, spec, 0o600)
	}
	if err == nil {
		err = os.Rename(name+draftSuffix, name)
	}
	if err != nil {
		w.service.cfg.Logger.Warn("cannot save the credentials for an archive", "error", err)
	}
}
