// Package archive copies the changes of a writable directory origin to a bucket, in the background and
// in their order. Deletions are not copied, so the bucket keeps the checkpoints that a job prunes.
//
// A mount records each change in a queue in the directory itself, with a hard link to the content.
// Any node can therefore continue the copy, also after the file has been replaced. The entries are
// operations of package journal, and the planner of package writeback orders them. See
// docs/design/archive.md.
package archive

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/observe/report"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxUnmounted bounds the queues of one tenant that a node works on without a mount. Each holds one of
// the node's origin clients for as long as its archive fails.
const maxUnmounted = 128

// An Access names a directory, its archive, and credentials for the archive.
type Access struct {
	Dir       objstore.Bucket
	DirPrefix string // empty, or ends in a slash
	Bucket    objstore.Bucket
	Prefix    string // empty, or ends in a slash
	Identity  func() chunk.Identity
	Tenant    string
	// LimitBytes bounds the deleted and overwritten data that the queue keeps. Zero leaves only the bound
	// that follows from the free space.
	LimitBytes int64
	// Capabilities are those of the archive. If they are empty, the first copy probes it.
	Capabilities objstore.Capabilities
	// Spec returns the argument for [Config.Connect], or nil if there is none. It is stored on disk.
	Spec func() []byte
	// Release frees the credentials.
	Release func()
}

func (a *Access) uri() string {
	return strings.TrimSuffix(a.Bucket.Object(objstore.Info{Key: a.Prefix}).URI(), "/")
}

// queueName is the same for all credentials and cache scopes of an archive.
func (a *Access) queueName() string {
	return queuePrefix + digest(objstore.Endpoint(a.Bucket.Origin), a.Bucket.Name, a.Prefix)
}

// queuePath returns where the queue is on this machine.
func (a *Access) queuePath() string {
	return filepath.Join(strings.TrimPrefix(a.Dir.Origin, "file://"), a.DirPrefix, a.queueName())
}

// checkName returns a bare error number, which a mount passes on, unless the archive can hold a file
// whose path in the directory is name.
func (a *Access) checkName(name string) error {
	op := journal.Op{Kind: journal.Put, Key: a.Prefix + name}
	switch {
	case len(op.Key) >= journal.MaxKeyBytes:
		return syscall.ENAMETOOLONG
	case !utf8.ValidString(name) || op.Check(a.Prefix) != nil:
		return syscall.EINVAL
	}
	return nil
}

func digest(parts ...string) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%q", parts)))
}

// Config configures a [Service]. All fields except StateDir are required.
type Config struct {
	Origins writeback.Origins
	// StateDir holds the specs from which the next process resumes. Without it, only a mount does.
	StateDir string
	// Connect restores the Access of a mount that ended with an earlier process.
	Connect func(ctx context.Context, spec []byte) (Access, error)
	Logger  *slog.Logger
}

// A Service copies the queues of the directories that a node mounts, or has left with a backlog. It is
// safe for concurrent use.
type Service struct {
	cfg    Config
	ctx    context.Context // of background work
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	window int // see windowEntries

	mu      sync.Mutex
	workers map[string]*worker
}

// New returns a service. The caller must call Close.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, window: windowEntries, workers: make(map[string]*worker)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Resume continues with the queues that an earlier process has left. It logs those that it cannot.
func (s *Service) Resume(ctx context.Context) {
	entries, _ := os.ReadDir(s.cfg.StateDir) // there is usually none
	for _, e := range entries {
		name := filepath.Join(s.cfg.StateDir, e.Name())
		if strings.HasSuffix(name, draftSuffix) {
			continue
		}
		spec, err := os.ReadFile(name)
		var a Access
		if err == nil {
			a, err = s.cfg.Connect(ctx, spec)
		}
		if err != nil {
			s.cfg.Logger.Error("cannot resume the copy to an archive; mount its directory again", "error", err)
			_ = os.Remove(name) // otherwise the next process tries again
			continue
		}
		a.Spec = func() []byte { return spec }
		s.attach(&a, false)
	}
}

// Close stops all copies. No mount may be open.
func (s *Service) Close() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.tasks.Wait()
}

// attach returns the worker for a, which takes over the credentials.
func (s *Service) attach(a *Access, isMount bool) *worker {
	id := digest(a.queuePath(), a.Tenant)
	s.mu.Lock()
	defer s.mu.Unlock()
	w := s.workers[id]
	if w == nil {
		w = newWorker(s, id, a)
		s.workers[id] = w
		s.tasks.Go(func() { w.run(s.ctx) })
	} else if !isMount {
		a.Release()
		return w
	}
	if isMount {
		w.addMount(a)
	}
	return w
}

// unmounted returns the number of workers without a mount that tenant has. It requires s.mu.
func (s *Service) unmounted(tenant string) (n int) {
	for _, w := range s.workers {
		if w.tenant == tenant && w.mounts == 0 {
			n++
		}
	}
	return n
}

func (s *Service) all() []*worker {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.workers))
}

// Backlogs returns the archives that lack changes, as this node last saw them.
func (s *Service) Backlogs() (list []report.Backlog) {
	for _, w := range s.all() {
		if b := w.backlog(); b.Changes > 0 || b.Error != "" {
			list = append(list, b)
		}
	}
	slices.SortFunc(list, func(a, b report.Backlog) int { return cmp.Compare(a.URI, b.URI) })
	return list
}

// Drain waits until the archives have the changes that this node knows of, because no other node may be
// left to copy them. It does not wait for a failing archive, whose queue outlasts the node. It reports
// the remaining bytes periodically. It returns the error of report or of ctx.
func (s *Service) Drain(ctx context.Context, report func(remaining int64) error) error {
	ends := make(map[*worker]uint64)
	for _, w := range s.all() {
		ends[w] = w.current().clock
	}
	for {
		var remaining int64
		waiting := false
		for _, w := range s.all() {
			v := w.current()
			if v.Done < ends[w] && v.problem() == "" {
				remaining += v.Bytes
				waiting = true
			}
		}
		if !waiting {
			return nil
		}
		if err := errors.Join(report(remaining), backoff.Sleep(ctx, time.Second/4)); err != nil {
			return err
		}
	}
}
