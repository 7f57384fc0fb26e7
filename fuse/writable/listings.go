package writable

import (
	"sync"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
)

// maxListedEntries bounds the memory of all open directories of a mount.
const maxListedEntries = 2 * maxDirEntries

// listings holds the entries of open directories. It is safe for concurrent use.
type listings struct {
	mu       sync.Mutex
	byHandle map[uint64][]gofuse.DirEntry
	entries  int
}

func (l *listings) get(handle uint64) []gofuse.DirEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byHandle[handle]
}

// put sets the entries of a handle. It returns ENFILE if the total would exceed maxListedEntries.
func (l *listings) put(handle uint64, list []gofuse.DirEntry) gofuse.Status {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := l.entries - len(l.byHandle[handle]) + len(list)
	if total > maxListedEntries {
		return gofuse.Status(syscall.ENFILE)
	}
	if l.byHandle == nil {
		l.byHandle = make(map[uint64][]gofuse.DirEntry)
	}
	l.byHandle[handle], l.entries = list, total
	return gofuse.OK
}

func (l *listings) remove(handle uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries -= len(l.byHandle[handle])
	delete(l.byHandle, handle)
}
