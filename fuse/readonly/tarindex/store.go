package tarindex

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A store keeps encoded indexes in a directory, one file per object, and evicts at random when
// full. Files are not synced; a damaged one is a miss.
type store struct {
	dir   string
	limit int64
	room  func(int64) bool
	stats *Stats
	log   *slog.Logger

	timeout time.Duration
	busy    chan struct{} // serializes disk operations

	mu    sync.Mutex
	hung  bool                     // an operation has timed out and not returned
	files map[chunk.ObjectID]int64 // allocated sizes
	sum   int64
}

const (
	suffix     = ".index"
	fileUnit   = 4096 // allocation unit
	maxFiles   = 1 << 18
	tempPrefix = "new-"
)

func newStore(cfg Config, stats *Stats) *store {
	s := &store{timeout: cfg.DiskTimeout, dir: cfg.Dir, limit: cfg.DirBytes, room: cfg.Reserve, stats: stats, log: cfg.Logger, busy: make(chan struct{}, 1), files: make(map[chunk.ObjectID]int64)}
	if s.room == nil {
		s.room = func(int64) bool { return true }
	}
	return s
}

func (s *store) path(id chunk.ObjectID) string { return filepath.Join(s.dir, id.String()+suffix) }

// loadDir accounts for existing indexes and removes temporary files.
func (s *store) loadDir() {
	if s.dir == "" {
		return
	}
	s.withTimeout(func() error {
		entries, err := os.ReadDir(s.dir)
		if errors.Is(err, fs.ErrNotExist) {
			return nil // none yet
		}
		for _, e := range entries {
			s.loadEntry(e)
		}
		return err
	})
}

func (s *store) loadEntry(e fs.DirEntry) {
	name, ok := strings.CutSuffix(e.Name(), suffix)
	id, err := chunk.ParseObjectID(name)
	if !ok || err != nil {
		if strings.HasPrefix(e.Name(), tempPrefix) {
			_ = os.Remove(filepath.Join(s.dir, e.Name()))
		}
		return
	}
	info, err := e.Info()
	if err != nil || s.has(id) {
		return
	}
	gone, ok := s.reserve(id, info.Size())
	if !ok {
		gone = append(gone, id)
	}
	s.delete(gone)
}

// reserve accounts for a new file and returns the files that the caller must delete.
func (s *store) reserve(id chunk.ObjectID, bytes int64) (gone []chunk.ObjectID, ok bool) {
	n := (bytes + fileUnit - 1) / fileUnit * fileUnit
	s.mu.Lock()
	defer s.mu.Unlock()
	for other := range s.files {
		if s.sum+n <= s.limit && len(s.files) < maxFiles {
			break
		}
		gone = append(gone, other)
		s.forget(other)
	}
	if s.files[id] != 0 || s.sum+n > s.limit || !s.room(n) {
		return gone, false
	}
	s.files[id] = n
	s.sum += n
	return gone, true
}

// forget releases a file's space. s.mu must be held.
func (s *store) forget(id chunk.ObjectID) {
	if n := s.files[id]; n != 0 {
		delete(s.files, id)
		s.sum -= n
		s.room(-n)
	}
}

// delete unlinks forgotten files.
func (s *store) delete(ids []chunk.ObjectID) {
	for _, id := range ids {
		if err := os.Remove(s.path(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			s.log.Warn("cannot remove tar index", "file", s.path(id), "error", err)
		}
	}
}

// has reports whether there is an index of an object, which may be damaged.
func (s *store) has(id chunk.ObjectID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.files[id] != 0
}

// load returns a stored index, or nil. It removes a damaged one.
func (s *store) load(id chunk.ObjectID, size int64) *Index {
	if s.dir == "" {
		return nil
	}
	found := make(chan *Index, 1)
	if !s.withTimeout(func() error { return s.read(id, size, found) }) {
		return nil
	}
	return <-found
}

func (s *store) read(id chunk.ObjectID, size int64, to chan<- *Index) error {
	defer close(to)
	info, err := os.Stat(s.path(id))
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		return err
	}
	if info.Size() > maxEncodedBytes {
		return nil
	}
	b, err := os.ReadFile(s.path(id))
	if err != nil {
		return err
	}
	x, err := decode(b, id, size)
	if err == nil {
		s.stats.Loaded.Add(1)
		to <- x
		return nil
	}
	s.stats.Damaged.Add(1)
	s.log.Warn("rebuilding damaged tar index", "file", s.path(id), "error", err)
	s.mu.Lock()
	s.forget(id)
	s.mu.Unlock()
	s.delete([]chunk.ObjectID{id})
	return nil
}

// save stores an index on a best-effort basis.
func (s *store) save(id chunk.ObjectID, b []byte) {
	if s.dir == "" || len(b) > maxEncodedBytes {
		return
	}
	gone, ok := s.reserve(id, int64(len(b)))
	s.withTimeout(func() error {
		s.delete(gone)
		if !ok {
			return nil
		}
		err := s.write(id, b)
		if err != nil {
			s.mu.Lock()
			s.forget(id)
			s.mu.Unlock()
		}
		return err
	})
}

// write creates the file atomically.
func (s *store) write(id chunk.ObjectID, b []byte) error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(s.dir, tempPrefix)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), s.path(id))
	}
	if err != nil {
		_ = os.Remove(f.Name())
	}
	return err
}

// withTimeout runs f and reports whether it finished in time. After a timeout, calls fail
// immediately until f returns.
func (s *store) withTimeout(f func() error) bool {
	timer := time.NewTimer(s.timeout)
	defer timer.Stop()
	s.mu.Lock()
	hung := s.hung
	s.mu.Unlock()
	if hung {
		return false
	}
	select {
	case s.busy <- struct{}{}:
	default:
		select {
		case s.busy <- struct{}{}:
		case <-timer.C:
			return false
		}
	}
	done := make(chan struct{})
	go func() {
		defer func() { <-s.busy }()
		if err := f(); err != nil {
			s.log.Info("tar index disk operation failed", "directory", s.dir, "error", err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.hung = false
		close(done)
	}()
	select {
	case <-done:
		return true
	case <-timer.C:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-done:
		return true
	default:
	}
	s.hung = true
	s.log.Warn("tar index disk timed out", "directory", s.dir)
	return false
}
