package mount

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/kernel"
)

// A job can use a mount without having a file open, so a mount whose entry has been removed ends only after a pause.
const (
	retireReadOnlyAfter = time.Minute
	retireWritableAfter = time.Hour // longer than most jobs compute between two checkpoints
)

// retireUndeclared starts to retire the mounts that have outlasted their entries. start runs a function in the
// background.
func (mgr *Manager) retireUndeclared(ctx context.Context, start func(func())) {
	for _, e := range mgr.undeclared() {
		if _, isKnown := mgr.table.lookup(e.Dir); isKnown || mgr.isRetrying(e.Dir) {
			start(func() { mgr.retire(ctx, e.Dir) })
		}
	}
}

// retire unmounts the inherited mount on dir once it is idle. The kernel refuses that while a process is in dir.
func (mgr *Manager) retire(ctx context.Context, dir string) {
	m, _ := mgr.Lookup(dir)
	for ; m == nil; m, _ = mgr.Lookup(dir) {
		_, isKnown := mgr.table.lookup(dir)
		isResuming := isKnown || mgr.isRetrying(dir)
		if !isResuming || backoff.Sleep(ctx, declaredInterval) != nil {
			return
		}
	}
	pause := retireReadOnlyAfter
	if m.Options.Writable {
		pause = retireWritableAfter
	}
	stats := m.Session.Stats()
	use := func() (int64, bool) { return dataRequests(&stats.RequestStats), stats.OpenFiles.Load() > 0 }
	endWhenIdle(ctx, pause, use, func() bool {
		if current, _ := mgr.Lookup(dir); current != m {
			return true
		}
		if mgr.Unmount(ctx, dir) != nil {
			return false
		}
		mgr.log.Info("ended an idle mount that is no longer declared", "dir", dir, "uri", m.URI)
		return true
	})
}

// dataRequests counts the requests that show that a program uses a mount. It omits those of tools such as df.
func dataRequests(stats *kernel.RequestStats) (n int64) {
	for op := range kernel.NumOps {
		if op != kernel.OpStatfs && op != kernel.OpGetattr && op != kernel.OpXattr {
			n += stats.Ops[op].Count.Load()
		}
	}
	return n
}

// endWhenIdle calls end after each pause without requests and open files, until end succeeds or ctx is done.
func endWhenIdle(
	ctx context.Context, pause time.Duration, use func() (requests int64, isOpen bool), end func() bool,
) {
	seen, _ := use()
	idleSince := time.Now()
	for backoff.Sleep(ctx, declaredInterval) == nil {
		requests, isOpen := use()
		if requests == seen && !isOpen {
			if time.Since(idleSince) < pause {
				continue
			}
			if end() {
				return
			}
		}
		seen = requests
		idleSince = time.Now()
	}
}
