// Package mem provides the block buffers of the read path and divides a node's memory limit.
//
// An [Arena] is one anonymous mapping outside the Go heap, so its size is a hard bound and its
// contents do not affect garbage collection.
package mem

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// MinBuffers is the size of the smallest arena. The cache divides an arena into quarters.
const MinBuffers = 4

// ErrInUse is returned by [Arena.Close] while buffers are allocated.
var ErrInUse = errors.New("buffers are still in use")

// ErrClosed is returned by [Arena.Get] after Close.
var ErrClosed = errors.New("arena is closed")

// An Arena is a set of reference-counted buffers of equal size. Its methods are safe for concurrent use.
type Arena struct {
	bufBytes int
	fixed    int // see Buffers
	mapping  []byte
	base     uintptr

	mu       sync.Mutex
	free     []uint32      // a stack, so that recently used memory is reused first
	withheld []uint32      // not resident, and not available before Grow
	refs     []int32       // reference count of each buffer
	waiters  []chan []byte // of blocked calls of Get; buffered, so that Put does not block
	closed   bool

	// Counts of the buffers at the bottom of free.
	unused  int // since the latest Trim
	trimmed int // released to the system

	untouched int // count of the buffers at the bottom of withheld that Grow has never added
}

// New maps an arena. It rounds bufBytes up to whole pages, and totalBytes down to whole buffers. The arena has at least
// [MinBuffers] buffers. Memory becomes resident on first use. New fails if bufBytes is not positive, if totalBytes is
// negative, if there would be 2^31 or more buffers, or if mmap fails.
func New(bufBytes int, totalBytes int64) (*Arena, error) { return NewGrowable(bufBytes, totalBytes, 0) }

// NewGrowable is like [New], but also maps extraBytes for [Arena.Grow].
func NewGrowable(bufBytes int, totalBytes, extraBytes int64) (*Arena, error) {
	if bufBytes <= 0 || totalBytes < 0 || extraBytes < 0 {
		return nil, fmt.Errorf("memory arena of %d bytes in buffers of %d: sizes must be positive", totalBytes,
			bufBytes)
	}
	page := unix.Getpagesize()
	bufBytes = (bufBytes + page - 1) / page * page
	fixed := max(MinBuffers, totalBytes/int64(bufBytes))
	n := fixed + extraBytes/int64(bufBytes)
	if n > 1<<31-1 {
		return nil, fmt.Errorf("memory arena of %d bytes in buffers of %d: too many buffers", totalBytes, bufBytes)
	}
	mapping, err := unix.Mmap(-1, 0, int(n)*bufBytes, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE)
	if err != nil {
		return nil, fmt.Errorf("map memory arena of %d bytes: %w", n*int64(bufBytes), err)
	}
	_ = unix.Madvise(mapping, hugePageAdvice(page)) // optional
	a := &Arena{
		bufBytes: bufBytes,
		mapping:  mapping,
		base:     uintptr(unsafe.Pointer(unsafe.SliceData(mapping))),
		fixed:    int(fixed),
		refs:     make([]int32, n),
		unused:   int(fixed),
		trimmed:  int(fixed),
	}
	for i := n - 1; i >= 0; i-- {
		if i < fixed {
			a.free = append(a.free, uint32(i))
		} else {
			a.withheld = append(a.withheld, uint32(i))
		}
	}
	a.untouched = len(a.withheld)
	return a, nil
}

// hugePageAdvice asks for huge pages of 2 MiB, which avoid 64 page faults per new buffer. It refuses them if base pages
// exceed 4 KiB: a huge page then has up to 512 MiB, and one buffer would make all of it resident.
func hugePageAdvice(pageBytes int) int {
	if pageBytes > 4<<10 {
		return unix.MADV_NOHUGEPAGE
	}
	return unix.MADV_HUGEPAGE
}

// BufBytes returns the length of each buffer.
func (a *Arena) BufBytes() int { return a.bufBytes }

// Buffers returns the number of buffers, not counting those added by [Arena.Grow].
func (a *Arena) Buffers() int { return a.fixed }

// Grow adds n buffers, and reports whether the mapping had room for them. It does not wake callers that are already
// blocked in Get. They wait for the next Put.
func (a *Arena) Grow(n int) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	rest := len(a.withheld) - n
	if rest < 0 {
		return false
	}
	a.free = slices.Insert(a.free, 0, a.withheld[rest:]...)
	a.withheld = a.withheld[:rest]
	a.untouched = min(a.untouched, rest)
	a.unused += n
	a.trimmed += n
	return true
}

// Shrink undoes [Arena.Grow]. It removes up to n free buffers, releases their memory to the system, and returns how
// many it removed.
func (a *Arena) Shrink(n int) (removed int) {
	for removed < n && a.shrinkOne() {
		removed++
	}
	return removed
}

// shrinkOne removes one buffer, so that allocations do not wait for all.
func (a *Arena) shrinkOne() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed || len(a.free) == 0 || len(a.refs)-len(a.withheld) == a.fixed {
		return false
	}
	_ = unix.Madvise(a.buf(a.free[0]), unix.MADV_DONTNEED) // otherwise the memory stays resident
	a.withheld = append(a.withheld, a.free[0])
	a.free = a.free[1:]
	a.unused = max(0, a.unused-1)
	a.trimmed = max(0, a.trimmed-1)
	return true
}

// InUse returns the number of allocated buffers.
func (a *Arena) InUse() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.inUse()
}

func (a *Arena) inUse() int { return len(a.refs) - len(a.withheld) - len(a.free) }

// Get allocates a buffer with arbitrary contents. If none is free, callers wait in FIFO order. The
// error is that of ctx or [ErrClosed].
func (a *Arena) Get(ctx context.Context) ([]byte, error) {
	a.mu.Lock()
	if b := a.take(); b != nil {
		a.mu.Unlock()
		return b, nil
	}
	if a.closed {
		a.mu.Unlock()
		return nil, ErrClosed
	}
	w := make(chan []byte, 1)
	a.waiters = append(a.waiters, w)
	a.mu.Unlock()

	select {
	case b := <-w:
		return b, nil
	case <-ctx.Done():
		a.leave(w)
		return nil, ctx.Err()
	}
}

// TryGet is like Get but returns nil if no buffer is free.
func (a *Arena) TryGet() []byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.take()
}

// take pops a free buffer or returns nil. The caller holds a.mu.
func (a *Arena) take() []byte {
	n := len(a.free)
	if n == 0 || a.closed {
		return nil
	}
	i := a.free[n-1]
	a.free = a.free[:n-1]
	a.refs[i] = 1
	a.unused = min(a.unused, n-1)
	a.trimmed = min(a.trimmed, n-1)
	return a.buf(i)
}

func (a *Arena) buf(i uint32) []byte {
	off := int(i) * a.bufBytes
	return a.mapping[off : off+a.bufBytes : off+a.bufBytes]
}

// indexOf returns the allocated buffer that b is a prefix of. The caller holds a.mu.
func (a *Arena) indexOf(b []byte) (i uint32, ok bool) {
	off := uintptr(unsafe.Pointer(unsafe.SliceData(b))) - a.base
	i = uint32(off / uintptr(a.bufBytes))
	return i, off%uintptr(a.bufBytes) == 0 && off < uintptr(len(a.mapping)) && a.refs[i] > 0
}

// Retain adds a reference to the buffer that starts at b[0]. It reports false if b is not the start of an allocated
// buffer in this arena. A buffer must not be modified while it has several references.
func (a *Arena) Retain(b []byte) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	i, ok := a.indexOf(b)
	if ok {
		a.refs[i]++
	}
	return ok
}

// Put releases a reference to the buffer that starts at b[0]. It panics if b is not the start of an allocated buffer in
// this arena.
func (a *Arena) Put(b []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	i, ok := a.indexOf(b)
	if !ok {
		panic("mem: Put of a buffer that is not allocated from this arena")
	}
	if a.refs[i] > 1 {
		a.refs[i]--
		return
	}
	if len(a.waiters) > 0 {
		w := a.waiters[0]
		a.waiters[0] = nil
		a.waiters = a.waiters[1:]
		w <- a.buf(i)
		return
	}
	a.refs[i] = 0
	a.free = append(a.free, i)
}

// Trim releases memory to the system. It affects the buffers that have stayed free since the previous call.
func (a *Arena) Trim() {
	a.mu.Lock()
	if a.trimmed < a.unused {
		a.trimmed = 0 // a huge page can make a trimmed buffer resident again when its neighbor is used
	}
	a.mu.Unlock()
	for more := true; more; {
		more = a.trimOne()
	}
	for i := 0; a.trimWithheld(i); {
		i++
	}
}

// trimWithheld releases the ith buffer from [Arena.Shrink] again, and reports whether there is one. Such buffers lie
// between those in use, so the kernel makes them resident when it restores the huge pages around them.
func (a *Arena) trimWithheld(i int) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	removed := a.withheld[a.untouched:]
	if a.closed || i >= len(removed) {
		return false
	}
	_ = unix.Madvise(a.buf(removed[i]), unix.MADV_DONTNEED) // otherwise the memory stays resident
	return true
}

// trimOne releases one buffer, so that allocations do not wait for all. It reports false if none was left.
func (a *Arena) trimOne() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed || a.trimmed >= a.unused {
		a.unused = len(a.free)
		return false
	}
	_ = unix.Madvise(a.buf(a.free[a.trimmed]), unix.MADV_DONTNEED) // otherwise the memory stays resident
	a.trimmed++
	return true
}

// leave removes w from the queue, or releases the buffer that w has just received.
func (a *Arena) leave(w chan []byte) {
	a.mu.Lock()
	if i := slices.Index(a.waiters, w); i >= 0 {
		a.waiters = slices.Delete(a.waiters, i, i+1)
		a.mu.Unlock()
		return
	}
	a.mu.Unlock()
	a.Put(<-w)
}

// Close unmaps the arena. It fails with [ErrInUse] while any buffer is allocated. Further calls
// after a successful one do nothing.
func (a *Arena) Close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return nil
	}
	if n := a.inUse(); n > 0 {
		return fmt.Errorf("close memory arena: %d %w", n, ErrInUse)
	}
	a.closed = true
	if err := unix.Munmap(a.mapping); err != nil {
		return fmt.Errorf("unmap memory arena: %w", err)
	}
	return nil
}
