package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback"
)

const (
	// A leader sends requests for leaseTime after it started its last renewal. Another node takes over
	// after it has seen no renewal for takeoverTime. The difference is for requests in flight.
	leaseTime    = 10 * time.Second
	takeoverTime = 15 * time.Second
	// windowEntries bounds the entries in a leader's memory, to about 12 MiB.
	windowEntries = 4096
	// parallelCopies bounds the files that are being copied. Each large one has its own parallel parts.
	parallelCopies = 32
	// measurePause limits the measuring of a long queue to a fifth of the time.
	measurePause = 4
	// abandonedAge is the age at which an unfinished upload is presumed to have no writer, as in a mount.
	abandonedAge = 24 * time.Hour
	// cleanupTimeout bounds the requests that are not needed for progress.
	cleanupTimeout = 5 * time.Second
)

var (
	errNotLeader = errors.New("the lease has ended")
	errTrimDue   = errors.New("the queue must be trimmed")
)

// A leader copies the entries of a queue during one lease.
type leader struct {
	*queue
	worker *worker

	updating chan struct{} // held during an update

	mu      sync.Mutex
	expires time.Time
}

// lead takes the lease unless the status has changed since it had the given heartbeat. It returns when
// the queue is empty or an entry fails, and gives up the lease so that other credentials get their turn.
func (w *worker) lead(ctx context.Context, q *queue, heartbeat uint64) error {
	l := &leader{queue: q, worker: w, updating: make(chan struct{}, 1), expires: time.Now().Add(leaseTime)}
	_, err := q.updateStatus(ctx, func(s *status) error {
		if s.Heartbeat != heartbeat {
			return errNotLeader
		}
		s.Leader = w.token
		s.Heartbeat++
		return nil
	})
	w.observe(func(v *view) { v.err = ignore(err, errNotLeader) })
	if err != nil {
		return err
	}
	err = alongside(ctx, l.keepLease, l.work)
	isFailure := err != nil && ctx.Err() == nil && !errors.Is(err, errNotLeader)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = l.update(ctx, func(s *status) { // otherwise the lease expires
		s.Leader = ""
		if isFailure {
			s.Error = err.Error()[:min(len(err.Error()), maxErrorBytes)]
		}
	})
	return err
}

// alongside runs task, and monitor until task returns. If monitor fails first, it cancels task and
// returns that error.
func alongside(ctx context.Context, monitor, task func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel(nil)
	running.Go(func() { cancel(monitor(ctx)) })
	err := task(ctx)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// update extends the lease and makes a change in the same write.
func (l *leader) update(ctx context.Context, change func(*status)) error {
	l.updating <- struct{}{}
	defer func() { <-l.updating }()
	expires := time.Now().Add(leaseTime)
	s, err := l.updateStatus(ctx, func(s *status) error {
		if s.Leader != l.worker.token {
			return errNotLeader
		}
		s.Heartbeat++
		change(s)
		return nil
	})
	if err != nil {
		return err
	}
	l.worker.observe(func(v *view) { v.status = s })
	l.mu.Lock()
	defer l.mu.Unlock()
	l.expires = expires
	return nil
}

// checkLease precedes each change to the archive or the queue, because the process may have been paused.
func (l *leader) checkLease() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Now().After(l.expires) {
		return errNotLeader
	}
	return nil
}

// keepLease renews the lease until ctx is done or the lease is lost.
func (l *leader) keepLease(ctx context.Context) error {
	for backoff.Sleep(ctx, pollInterval) == nil {
		err := l.update(ctx, func(*status) {})
		if errors.Is(err, errNotLeader) || l.checkLease() != nil {
			return errNotLeader
		}
	}
	return ctx.Err()
}

// work empties the queue. It interrupts the copy whenever the queue must be trimmed.
func (l *leader) work(ctx context.Context) error {
	for {
		if err := l.measure(ctx); err != nil {
			return err
		}
		if l.worker.current().Trim {
			if err := l.trim(ctx); err != nil {
				return err
			}
		}
		err := alongside(ctx, l.watchSize, l.copyAll)
		if !errors.Is(err, errTrimDue) {
			return err
		}
	}
}

// watchSize measures the queue periodically, and returns errTrimDue when any node has asked for a trim.
func (l *leader) watchSize(ctx context.Context) error {
	for due := time.Now(); !l.worker.current().Trim; {
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return err
		}
		start := time.Now()
		if start.Before(due) {
			continue
		}
		if err := l.measure(ctx); err != nil {
			return err
		}
		due = time.Now().Add(measurePause * time.Since(start))
	}
	return errTrimDue
}

// copyAll copies entries until there are none.
func (l *leader) copyAll(ctx context.Context) error {
	window := l.worker.service.window
	for {
		names, done, err := l.page("", window)
		if err != nil {
			return err
		}
		if len(names) == window {
			done = stampOf(names[len(names)-1]) - 1
		}
		if err := l.copyWindow(ctx, names); err != nil {
			return err
		}
		clock, err := l.clock()
		if err != nil {
			return err
		}
		l.worker.noteClock(clock)
		isEmpty := done == clock
		err = l.update(ctx, func(s *status) {
			s.Done = max(s.Done, done)
			s.Error = ""
			if isEmpty {
				s.size = size{}
			}
		})
		if err != nil {
			return err
		}
		if isEmpty {
			l.removeLeftovers(ctx)
			return nil
		}
	}
}

// removeLeftovers cleans up after killed daemons and a full file system, on a best-effort basis.
func (l *leader) removeLeftovers(ctx context.Context) {
	err := errors.Join(l.removeScratch(), l.createReserve())
	l.worker.cleanUp.Do(func() {
		ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
		defer cancel()
		w, abortErr := l.worker.service.cfg.Origins.Writer(l.Bucket, l.Identity())
		if abortErr == nil {
			abortErr = w.AbortUploads(ctx, l.Prefix, time.Now().Add(-abandonedAge))
		}
		err = errors.Join(err, abortErr)
	})
	if err != nil && ctx.Err() == nil {
		l.worker.service.cfg.Logger.Warn("cannot remove abandoned uploads", "archive", l.uri(), "error", err)
	}
}

// asJournal returns the entries with the given names as the operations of a journal, in which After is a
// position instead of a time.
func (l *leader) asJournal(ctx context.Context, names []string) (*journal.State, error) {
	s := new(journal.State)
	var stamps []uint64
	var barrier uint64
	for _, name := range names {
		e, err := l.resolve(ctx, name)
		if err != nil {
			return nil, err
		}
		if e == nil {
			continue
		}
		predecessors, _ := slices.BinarySearch(stamps, e.After+1)
		e.After = max(uint64(predecessors), barrier)
		if e.Kind == journal.MakeDir { // it involves every name below it
			e.After = s.End()
			barrier = s.End() + 1
		}
		s.Ops = append(s.Ops, e.Op)
		stamps = append(stamps, stampOf(name))
	}
	return s, nil
}

// copyWindow copies and removes the entries with the given names.
func (l *leader) copyWindow(ctx context.Context, names []string) error {
	s, err := l.asJournal(ctx, names)
	if err != nil || len(s.Ops) == 0 {
		return err
	}
	if err := l.findCapabilities(ctx); err != nil {
		return fmt.Errorf("%s: %w", l.uri(), err)
	}
	for len(s.Pending()) > 0 {
		groups, wait := writeback.Plan(s, time.Now())
		if len(groups) == 0 {
			if err := backoff.Sleep(ctx, wait); err != nil {
				return err
			}
		}
		results := make(map[string]string)
		for _, tasks := range groups {
			if err := l.copyGroup(ctx, tasks); err != nil {
				return err
			}
			for _, op := range slices.Concat(tasks...) {
				results[op.ID] = ""
			}
		}
		s.Advance(results)
	}
	return nil
}

// findCapabilities probes the archive unless a mount or an earlier leader on this node has done so.
func (l *leader) findCapabilities(ctx context.Context) (err error) {
	w := l.worker
	if len(l.Capabilities) > 0 {
		w.capabilities = l.Capabilities
	} else if w.capabilities == nil {
		w.capabilities, err = w.service.probe(ctx, l.Access)
	}
	return err
}

// copyGroup runs concurrent tasks and durably removes their entries. A later leader can therefore repeat
// only the last group, which puts nothing older over something newer.
func (l *leader) copyGroup(ctx context.Context, tasks [][]*journal.Op) error {
	err := forEach(ctx, tasks, parallelCopies, func(ops []*journal.Op) error {
		if err := l.copyEntry(ctx, &entry{Op: *ops[len(ops)-1]}); err != nil {
			return err
		}
		for _, op := range ops {
			if err := l.remove(op.ID); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := syncDir(l.root, changesDir); err != nil {
		return err
	}
	if l.worker.current().Error == "" {
		return nil
	}
	return l.update(ctx, func(s *status) { s.Error = "" })
}

// forEach calls f for up to limit items at a time, in order, and starts no call after a failure.
func forEach[T any](ctx context.Context, items []T, limit int, f func(T) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(limit)
	for _, item := range items {
		group.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			return f(item)
		})
	}
	return group.Wait()
}
