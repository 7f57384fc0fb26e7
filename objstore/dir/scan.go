package dir

import (
	"cmp"
	"container/heap"
	"context"
	"errors"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// File systems return names unsorted. To bound memory, a scan keeps only a window of the smallest
// names not yet listed, which serves the next 64 pages.
const (
	maxWindowNames = 64 << 10 // up to 256 bytes each
	maxWindows     = 8        // cached for later pages
	maxWindowAge   = 60 * time.Second
	scanBatch      = 1024 // names per ReadDir call
)

// A scanner returns directory entries in sorted order.
type scanner struct {
	maxNames int // per window

	mu      sync.Mutex
	windows []*window // most recently used first
}

// A window is an immutable run of sorted names in a directory.
type window struct {
	dir, prefix string
	from        string // inclusive lower bound
	names       []string
	more        bool // further names follow
	at          time.Time
}

// names returns sorted names in dir that have the prefix and are at least from, and whether more
// follow. Directory names end in a slash. fresh bypasses the cache.
func (s *scanner) names(
	ctx context.Context, store *Store, dir, prefix, from string, fresh bool,
) (names []string, more bool, err error) {
	w := s.find(dir, prefix, from)
	if w == nil || fresh {
		w, err = s.scan(ctx, store, dir, prefix, from)
		if err != nil {
			return nil, false, err
		}
		s.keep(w)
	}
	i, _ := slices.BinarySearch(w.names, from)
	return w.names[i:], w.more, nil
}

// find returns a cached window that covers from, or nil.
func (s *scanner) find(dir, prefix, from string) *window {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, w := range s.windows {
		if w.dir != dir || w.prefix != prefix || from < w.from || time.Since(w.at) > maxWindowAge {
			continue
		}
		if w.more && from > w.names[len(w.names)-1] {
			continue
		}
		copy(s.windows[1:i+1], s.windows[:i])
		s.windows[0] = w
		return w
	}
	return nil
}

func (s *scanner) keep(w *window) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.windows = slices.Insert(s.windows, 0, w)
	if len(s.windows) > maxWindows {
		s.windows = s.windows[:maxWindows]
	}
}

// scan reads all of dir and keeps the smallest names that are at least from.
func (s *scanner) scan(ctx context.Context, store *Store, dir, prefix, from string) (*window, error) {
	path := strings.TrimSuffix(dir, "/")
	if path == "" {
		path = "."
	}
	at := time.Now()
	f, err := store.open(path, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var names nameHeap
	more := false
	for {
		entries, err := f.ReadDir(scanBatch)
		for _, e := range entries {
			name := entryName(store, dir, e)
			if name == "" || name < from || !strings.HasPrefix(name, prefix) {
				continue
			}
			if len(names) < s.maxNames {
				heap.Push(&names, name)
				continue
			}
			more = true
			if name < names[0] {
				names[0] = name
				heap.Fix(&names, 0)
			}
		}
		if errors.Is(err, io.EOF) {
			break
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return nil, err
		}
	}
	slices.Sort(names)
	return &window{dir: dir, prefix: prefix, from: from, names: names, more: more, at: at}, nil
}

// entryName returns the listed name of e after following links: with a slash for a directory, and
// "" for an unfinished upload.
func entryName(store *Store, dir string, e fs.DirEntry) string {
	if strings.HasPrefix(e.Name(), objstore.TempPrefix) {
		return ""
	}
	isDir := e.IsDir()
	if e.Type()&fs.ModeSymlink != 0 {
		info, err := store.stat(dir + e.Name())
		isDir = err == nil && info.IsDir()
	}
	if isDir {
		return e.Name() + "/"
	}
	return e.Name()
}

// nameHeap is a max-heap.
type nameHeap []string

func (h nameHeap) Len() int           { return len(h) }
func (h nameHeap) Less(i, j int) bool { return h[i] > h[j] }
func (h nameHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *nameHeap) Push(x any)        { *h = append(*h, x.(string)) }
func (h *nameHeap) Pop() any {
	old := *h
	x := old[len(old)-1]
	*h = old[:len(old)-1]
	return x
}
