package disk

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// sessionsName is the subdirectory that holds the results of [Set.TempDir].
const sessionsName = "sessions"

// ErrNoDisk is returned by a [Set] that has no usable directory.
var ErrNoDisk = errors.New("this node has no cache directory")

// A Set spreads objects over a node's cache directories and stores the node's state files in
// each one. The zero value is an empty set. A Set is safe for concurrent use.
type Set struct {
	dirs   []*Dir
	seeds  []uint64 // hash of each directory's ID, so placement ignores order and path
	faulty []string

	replacement string // see Replacement

	mu       sync.Mutex
	fallback string // parent of temporary directories when no disk is writable
}

// OpenSet opens one directory per Config. It logs and skips those that fail with [ErrFaulty].
func OpenSet(configs []Config, log *slog.Logger) (*Set, error) {
	s := new(Set)
	for _, cfg := range configs {
		cfg.Logger = log
		if cfg.MaxOpen <= 0 {
			cfg.MaxOpen = defaultMaxOpen(len(configs))
		}
		d, err := Open(cfg)
		if errors.Is(err, ErrFaulty) {
			log.Error("cache directory disabled until restart", "dir", cfg.Path, "error", err)
			s.faulty = append(s.faulty, cfg.Path)
			continue
		}
		if err != nil {
			s.Close()
			return nil, err
		}
		if d.timeouts != nil {
			d.timeouts.sharers = len(configs)
		}
		s.dirs = append(s.dirs, d)
	}
	s.seeds = seedsOf(s.dirs)
	s.removeTempDirs() // left by a killed process
	return s, nil
}

func seedsOf(dirs []*Dir) (seeds []uint64) {
	for _, d := range dirs {
		h := fnv.New64a()
		h.Write([]byte(d.NodeID()))
		seeds = append(seeds, h.Sum64())
	}
	return seeds
}

// Dirs returns the open directories. The caller must not modify the slice.
func (s *Set) Dirs() []*Dir { return s.dirs }

// Faulty returns the paths that [OpenSet] skipped.
func (s *Set) Faulty() []string { return s.faulty }

// SetPolicy replaces [Config.Policy] in every directory. Call it before Run and before any object is opened.
func (s *Set) SetPolicy(p Policy) {
	for _, d := range s.dirs {
		d.cfg.Policy = p
	}
}

// PolicyChanged calls [Dir.PolicyChanged] on every directory.
func (s *Set) PolicyChanged() {
	for _, d := range s.dirs {
		d.PolicyChanged()
	}
}

// Reclaim makes every directory check its free space now, and evict data if necessary. It does not
// block.
func (s *Set) Reclaim() {
	for _, d := range s.dirs {
		d.reclaimer.wake()
	}
}

// DirFor returns the directory that stores an object, or nil for an empty set.
func (s *Set) DirFor(id chunk.ObjectID) *Dir {
	if len(s.dirs) == 0 {
		return nil
	}
	return s.dirs[Pick(s.seeds, id)]
}

// Seeds returns each directory's hash seed for [Pick], in the order of [Set.Dirs]. The caller must not modify the
// slice.
func (s *Set) Seeds() []uint64 { return s.seeds }

// Pick returns the index of the directory that stores an object. It uses rendezvous hashing, so
// adding or losing a directory moves only that directory's share.
func Pick(seeds []uint64, id chunk.ObjectID) (best int) {
	var high uint64
	for i, h := range seeds {
		for _, b := range id {
			h = (h ^ uint64(b)) * 1099511628211 // FNV-1a prime
		}
		h ^= h >> 29
		if h > high {
			best = i
			high = h
		}
	}
	return best
}

// Acquire calls [Dir.Acquire] on the object's directory. An empty set returns [ErrNoDisk].
func (s *Set) Acquire(obj chunk.Object, id chunk.ObjectID, owned bool) (*File, error) {
	if len(s.dirs) == 0 {
		return nil, ErrNoDisk
	}
	return s.DirFor(id).Acquire(obj, id, owned)
}

// Find calls [Dir.Find] on the object's directory. An empty set returns [ErrNoDisk].
func (s *Set) Find(id chunk.ObjectID) (*File, error) {
	if len(s.dirs) == 0 {
		return nil, ErrNoDisk
	}
	return s.DirFor(id).Find(id)
}

// ReadState calls [Dir.ReadState] on the first directory. An empty set returns an error that
// matches both [ErrNoDisk] and [os.ErrNotExist].
func (s *Set) ReadState(name string, maxBytes int64) ([]byte, error) {
	if len(s.dirs) == 0 {
		return nil, fmt.Errorf("%w: %w", os.ErrNotExist, ErrNoDisk)
	}
	return s.dirs[0].ReadState(name, maxBytes)
}

// WriteState calls [Dir.WriteState] on the first directory and returns its error. It also writes spare copies to the
// other healthy directories, in case the first one is lost. An empty set discards the data.
func (s *Set) WriteState(name string, data []byte) error {
	if len(s.dirs) == 0 {
		return nil
	}
	for _, d := range s.dirs[1:] {
		if d.State() == Normal {
			_ = d.WriteState(name, data) // only a spare copy
		}
	}
	return s.dirs[0].WriteState(name, data)
}

// WithTimeout calls [Dir.WithTimeout] on the first directory, and returns [ErrHung] or the error of
// call. An empty set runs call directly.
func (s *Set) WithTimeout(op string, call func() error, late func()) error {
	if len(s.dirs) == 0 {
		return call()
	}
	return s.dirs[0].WithTimeout(op, call, late)
}

// Run runs eviction and scrubbing in every directory until ctx is done.
func (s *Set) Run(ctx context.Context) {
	var group sync.WaitGroup
	for _, d := range s.dirs {
		group.Go(func() { d.Run(ctx) })
		group.Go(func() { d.Scrub(ctx, d.cfg.ScrubRate) })
	}
	<-ctx.Done()
	group.Wait()
}

// Close removes all temporary directories and closes the cache directories, logging any errors.
// It must not run concurrently with other methods.
func (s *Set) Close() {
	s.removeTempDirs()
	_ = os.RemoveAll(s.fallback) // best effort: it is under os.TempDir
	for _, d := range s.dirs {
		if err := d.Close(); err != nil {
			d.log.Warn("cannot close cache directory", "error", err)
		}
	}
	s.dirs, s.fallback = nil, ""
}

// TempDir creates a scratch directory in the first cache directory, or under [os.TempDir] if that
// fails. It lasts until [Set.RemoveTempDir] or [Set.Close]. It returns an error only if both places
// fail.
func (s *Set) TempDir() (string, error) {
	name := "mount-" + rand.Text()
	if len(s.dirs) > 0 {
		d := s.dirs[0]
		dir := filepath.Join(d.Path(), sessionsName, name)
		err := d.WithTimeout("mkdir", func() error { return os.MkdirAll(dir, 0o700) }, func() { _ = os.Remove(dir) })
		if err == nil {
			return dir, nil
		}
		d.log.Warn("cannot store mount state in the cache directory; using the system temporary directory", "error",
			err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fallback == "" {
		var err error
		s.fallback, err = os.MkdirTemp("", "shardwell-")
		if err != nil {
			return "", err
		}
	}
	dir := filepath.Join(s.fallback, name)
	return dir, os.Mkdir(dir, 0o700)
}

// OnDisk reports whether dir, which [Set.TempDir] returned, is in a cache directory.
func (s *Set) OnDisk(dir string) bool {
	return len(s.dirs) > 0 && strings.HasPrefix(dir, filepath.Join(s.dirs[0].Path(), sessionsName))
}

// RemoveTempDir removes dir, which [Set.TempDir] returned, and its contents. If the cache disk does not respond, it
// returns [ErrHung], and the removal continues in the background.
func (s *Set) RemoveTempDir(dir string) error {
	if !s.OnDisk(dir) {
		return os.RemoveAll(dir)
	}
	return s.WithTimeout("remove", func() error { return os.RemoveAll(dir) }, func() {})
}

func (s *Set) removeTempDirs() {
	for _, d := range s.dirs {
		dir := filepath.Join(d.Path(), sessionsName)
		if err := d.WithTimeout("remove", func() error { return os.RemoveAll(dir) }, noop); err != nil {
			d.log.Warn("cannot remove old mount state", "error", err)
		}
	}
}
