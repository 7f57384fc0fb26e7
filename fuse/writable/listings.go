package writable

import (
	"sort"
	"sync"
	"syscall"
	"unsafe"

	"github.com/cespare/xxhash/v2"
	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/tree"
)

// maxListedEntries bounds the memory of all open directories of a mount.
const maxListedEntries = 2 * maxDirEntries

// listings holds the entries of open directories. It is safe for concurrent use.
type listings struct {
	mu       sync.Mutex
	byHandle map[uint64][]listed
	byDir    map[uint64]uint64 // the handle that listed a node last
	entries  int
	memory   *budget.Account
}

// A listed is an entry of an open directory. A listing is sorted by offset.
type listed struct {
	tree.Entry
	offset uint64
	taken  bool // guarded by listings.mu
}

func offsetOf(name string) uint64 { return xxhash.Sum64String(name)>>1 | 1 }

func entryBytes(e tree.Entry) int64 {
	return int64(unsafe.Sizeof(listed{})) + int64(len(e.Name)+len(e.ETag))
}

func listingBytes(list []listed) (n int64) {
	for _, e := range list {
		n += entryBytes(e.Entry)
	}
	return n
}

func (l *listings) get(handle uint64) []listed {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byHandle[handle]
}

// put sets the entries of a handle. It returns ENFILE if the total would exceed maxListedEntries
// or the memory budget.
func (l *listings) put(dir, handle uint64, list []listed) gofuse.Status {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := l.entries - len(l.byHandle[handle]) + len(list)
	if total > maxListedEntries || !l.memory.Charge(listingBytes(list)) {
		return gofuse.Status(syscall.ENFILE)
	}
	l.memory.Release(listingBytes(l.byHandle[handle]))
	if l.byHandle == nil {
		l.byHandle = make(map[uint64][]listed)
		l.byDir = make(map[uint64]uint64)
	}
	l.byDir[dir] = handle
	l.byHandle[handle], l.entries = list, total
	return gofuse.OK
}

func (l *listings) remove(dir, handle uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries -= len(l.byHandle[handle])
	l.memory.Release(listingBytes(l.byHandle[handle]))
	delete(l.byHandle, handle)
	if l.byDir[dir] == handle {
		delete(l.byDir, dir)
	}
}

func (l *listings) isOpen(dir uint64) bool { return l.length(dir) > 0 }

// length returns the number of entries in the latest open listing of dir.
func (l *listings) length(dir uint64) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	handle, ok := l.byDir[dir]
	if !ok {
		return 0
	}
	return len(l.byHandle[handle])
}

// find returns the entry of name in the latest open listing of dir, or nil. It requires l.mu.
func (l *listings) find(dir uint64, name string) *listed {
	handle, ok := l.byDir[dir]
	if !ok {
		return nil
	}
	list := l.byHandle[handle]
	if i, found := search(list, name); found {
		return &list[i]
	}
	return nil
}

// search returns the position of name in list, and whether it is there.
func search(list []listed, name string) (int, bool) {
	offset := offsetOf(name)
	i := sort.Search(len(list), func(i int) bool { return list[i].offset >= offset })
	return i, i < len(list) && list[i].Name == name
}

// peek returns the entry of name in the latest open listing of dir, or else the zero entry.
func (l *listings) peek(dir uint64, name string) tree.Entry {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.find(dir, name)
	if e == nil {
		return tree.Entry{}
	}
	return e.Entry
}

// take returns the entry of a stored file in the latest open listing of dir, at most once.
func (l *listings) take(dir uint64, name string) (tree.Entry, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.find(dir, name)
	if e == nil || e.Kind != tree.File || e.ETag == "" || e.taken {
		return tree.Entry{}, false
	}
	e.taken = true
	return e.Entry, true
}

// filesAfter returns the next files after name in the latest open listing of dir, or the first ones if name is "".
func (l *listings) filesAfter(dir uint64, name string, count int) (names []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	list := l.byHandle[l.byDir[dir]]
	if name != "" {
		i, _ := search(list, name)
		list = list[min(i+1, len(list)):]
	}
	for _, e := range list[:min(count+2, len(list))] { // with "." and ".."
		if e.Kind == tree.File && !e.taken && len(names) < count {
			names = append(names, e.Name)
		}
	}
	return names
}
