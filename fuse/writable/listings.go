package writable

import (
	"sync"
	"syscall"
	"unsafe"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/objstore/budget"
)

// maxListedEntries bounds the memory of all open directories of a mount.
const maxListedEntries = 2 * maxDirEntries

// listings holds the entries of open directories. It is safe for concurrent use.
type listings struct {
	mu       sync.Mutex
	byHandle map[uint64][]gofuse.DirEntry
	entries  int
	memory   *budget.Account
}

func entryBytes(name string) int64 { return int64(unsafe.Sizeof(gofuse.DirEntry{})) + int64(len(name)) }

func listingBytes(list []gofuse.DirEntry) (n int64) {
	for _, e := range list {
		n += entryBytes(e.Name)
	}
	return n
}

func (l *listings) get(handle uint64) []gofuse.DirEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byHandle[handle]
}

// put sets the entries of a handle. It returns ENFILE if the total would exceed maxListedEntries
// or the memory budget.
func (l *listings) put(handle uint64, list []gofuse.DirEntry) gofuse.Status {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := l.entries - len(l.byHandle[handle]) + len(list)
	if total > maxListedEntries || !l.memory.Charge(listingBytes(list)) {
		return gofuse.Status(syscall.ENFILE)
	}
	l.memory.Release(listingBytes(l.byHandle[handle]))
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
	l.memory.Release(listingBytes(l.byHandle[handle]))
	delete(l.byHandle, handle)
}
