package mount

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/kernel"
)

// maxMounts limits the number of attached mounts per node.
const maxMounts = 1024

// maxLost limits the entries in table.lost. It is large enough for all Pods of a node to end at the same time.
const maxLost = 128

// reservationPoll is how often a request checks on a directory that another has reserved.
const reservationPoll = 50 * time.Millisecond

// A table indexes mounts. A mount is running while its session serves requests, and attached while
// it also occupies its directory. A lazily unmounted mount runs until its last file is closed.
type table struct {
	mu    sync.Mutex
	byDir map[string]*Mount // a nil value reserves the directory
	live  map[*Mount]struct{}
	past  Stats       // counters of finished sessions
	lost  []lostFiles // of finished sessions, oldest first
}

type lostFiles struct{ dir, description string }

func newTable() table {
	return table{byDir: make(map[string]*Mount), live: make(map[*Mount]struct{})}
}

func errNotMounted(dir string) error { return fmt.Errorf("%s: not mounted by this node", dir) }
func errInProgress(dir string) error { return fmt.Errorf("%s: %w: try again", dir, errReserved) }

var errReserved = errors.New("a mount is in progress")

// reserve returns the mount on dir. If there is none, it reserves dir and returns nil; the caller
// must then call commit or remove. It waits for the outcome of another request that has reserved dir.
func (t *table) reserve(ctx context.Context, dir string) (*Mount, error) {
	for {
		m, err := t.tryReserve(dir)
		switch {
		case errors.Is(err, errReserved):
			if err := backoff.Sleep(ctx, reservationPoll); err != nil {
				return nil, err
			}
		case m == nil || m.isAttached():
			return m, err
		default:
			t.remove(dir, m) // unmounted externally
		}
	}
}

func (t *table) tryReserve(dir string) (*Mount, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m, ok := t.byDir[dir]
	switch {
	case m != nil:
		return m, nil
	case ok:
		return nil, errInProgress(dir)
	case len(t.byDir) >= maxMounts:
		return nil, fmt.Errorf("mountpoint %s: limit of %d mounts reached: unmount unused datasets", dir, maxMounts)
	}
	t.byDir[dir] = nil
	return nil, nil
}

// commit replaces the reservation of m.Dir with m, or drops it if m has already finished.
func (t *table) commit(m *Mount) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byDir, m.Dir)
	if _, ok := t.live[m]; ok {
		t.byDir[m.Dir] = m
	}
}

// remove frees dir if m occupies it. A nil m cancels a reservation.
func (t *table) remove(dir string, m *Mount) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byDir[dir] == m {
		delete(t.byDir, dir)
	}
}

// lookup returns the mount on dir. It returns (nil, true) if dir is reserved.
func (t *table) lookup(dir string) (m *Mount, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m, ok = t.byDir[dir]
	return m, ok
}

func (t *table) started(m *Mount) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.live[m] = struct{}{}
}

func (t *table) finished(m *Mount) {
	t.mu.Lock()
	t.past.add(m.Session.Stats())
	if failed := m.Session.FailedSaves(); failed != "" {
		t.lost = append(t.lost, lostFiles{m.Dir, failed})
		t.lost = t.lost[max(0, len(t.lost)-maxLost):]
	}
	delete(t.live, m)
	t.mu.Unlock()
	t.remove(m.Dir, m)
}

func (t *table) failedSaves() map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	byDir := make(map[string]string)
	for _, lost := range t.lost {
		byDir[lost.dir] = lost.description
	}
	for m := range t.live {
		byDir[m.Dir] = m.Session.FailedSaves()
	}
	return byDir
}

func (t *table) running() []*Mount {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.live))
}

func (t *table) attached() []*Mount {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := slices.DeleteFunc(slices.Collect(maps.Values(t.byDir)), func(m *Mount) bool { return m == nil })
	slices.SortFunc(list, func(a, b *Mount) int { return strings.Compare(a.Dir, b.Dir) })
	return list
}

// dirs returns the occupied and the reserved directories.
func (t *table) dirs() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.byDir))
}

func (t *table) stats() Stats {
	t.mu.Lock()
	defer t.mu.Unlock()
	sum := t.past
	for m := range t.live {
		sum.add(m.Session.Stats())
	}
	return sum
}

// Stats is the sum of the [fuse.Stats] of several sessions.
type Stats struct {
	Ops         [kernel.NumOps]Histogram
	Passthrough [fuse.NumPassthroughResults]int64
	Errors      int64
	NextFiles   int64
}

// A Histogram holds the latencies of one FUSE operation. [kernel.BucketBound] gives the bucket boundaries. The counts
// in Buckets are not cumulative.
type Histogram struct {
	Buckets      [kernel.NumBuckets]int64
	Count, Nanos int64
}

func (s *Stats) add(from *fuse.Stats) {
	s.NextFiles += from.NextFiles.Load()
	for op := range s.Ops {
		src, dst := &from.Ops[op], &s.Ops[op]
		for i := range dst.Buckets {
			dst.Buckets[i] += src.Buckets[i].Load()
		}
		dst.Count += src.Count.Load()
		dst.Nanos += src.Nanos.Load()
	}
	for i := range s.Passthrough {
		s.Passthrough[i] += from.Passthrough[i].Load()
	}
	for i := range from.Errors {
		s.Errors += from.Errors[i].Load()
	}
}
