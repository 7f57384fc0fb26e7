package disk

import (
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A fileTable tracks a directory's open objects and closes idle ones in LRU order.
type fileTable struct {
	mu     sync.Mutex               // never held during I/O
	open   map[chunk.ObjectID]*File // referenced or idle
	idle   fileList
	closed bool
}

// inUse reports whether an object is referenced.
func (t *fileTable) inUse(id chunk.ObjectID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.open[id]
	return f != nil && f.refs > 0
}

// reference adds a reference to an object that already has one.
func (t *fileTable) reference(f *File) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f.refs++
}

// references returns the number of references to an object.
func (t *fileTable) references(f *File) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return f.refs
}

// referenceInUse adds a reference to each object that has one. The caller must release them.
func (t *fileTable) referenceInUse() []*File {
	t.mu.Lock()
	defer t.mu.Unlock()
	var files []*File
	for _, f := range t.open {
		if f.refs > 0 && f.stored.Load() != nil {
			f.refs++
			files = append(files, f)
		}
	}
	return files
}

// trim closes up to n idle objects while more than keep are open.
func (t *fileTable) trim(keep, n int) {
	for range n {
		if !t.closeOldestIf(func(*File) bool { return len(t.open) > keep }) {
			return
		}
	}
}

// closeIdleSince closes the objects that have been idle since the given time or longer.
func (t *fileTable) closeIdleSince(since time.Time) {
	for {
		if !t.closeOldestIf(func(f *File) bool { return !f.idleSince.After(since) }) {
			return
		}
	}
}

// closeOldestIf closes the object that has been idle longest if there is one and unwanted, which runs
// under t.mu, returns true. It reports whether it did.
func (t *fileTable) closeOldestIf(unwanted func(*File) bool) bool {
	t.mu.Lock()
	old := t.idle.head
	closable := old != nil && unwanted(old)
	t.mu.Unlock()
	if !closable {
		return false
	}
	// The lock keeps an eviction from counting the object's space as free while a descriptor holds it.
	f, ok := old.d.lockIdle(old.id)
	if ok {
		f.unlockIdle()
	}
	return ok
}

// retryOnEMFILE calls open. If descriptors run out, it closes idle objects and retries once.
func (t *fileTable) retryOnEMFILE(open func() error) error {
	err := open()
	if !errors.Is(err, unix.EMFILE) && !errors.Is(err, unix.ENFILE) {
		return err
	}
	t.trim(0, shedAtOnce)
	return open()
}

// useOf returns the time of an object's last use, which is saved unless the object is open, and whether it is
// referenced.
func (t *fileTable) useOf(id chunk.ObjectID, saved int64) (lastUse int64, inUse bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := t.open[id]; f != nil && f.stored.Load() != nil {
		return f.lastUse.Load(), f.refs > 0
	}
	return saved, false
}

// fileList is a list of idle files, least recently used first.
type fileList struct {
	head, tail *File
	n          int
}

func (l *fileList) add(f *File) {
	l.n++
	f.idleSince = time.Now()
	f.prev, f.next = l.tail, nil
	if l.tail != nil {
		l.tail.next = f
	} else {
		l.head = f
	}
	l.tail = f
}

func (l *fileList) remove(f *File) {
	l.n--
	if f.prev != nil {
		f.prev.next = f.next
	} else {
		l.head = f.next
	}
	if f.next != nil {
		f.next.prev = f.prev
	} else {
		l.tail = f.prev
	}
	f.prev, f.next = nil, nil
}

// isOpen reports whether an object is in the table, with or without references.
func (t *fileTable) isOpen(id chunk.ObjectID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.open[id] != nil
}
