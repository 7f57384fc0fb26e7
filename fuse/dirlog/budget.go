package dirlog

import (
	"context"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/base/budget"
)

// Estimated heap use, including the state that package namespace keeps for each directory.
const (
	entryBytes = 24
	dirBytes   = 600
)

// ErrNoMemory means that the budget of a Store has no space for another record.
var ErrNoMemory = fmt.Errorf("too many names in use: %w: raise the node's --memory", budget.ErrExhausted)

// dirCost returns the memory of a directory in bytes.
func dirCost(prefix string) int64 { return dirBytes + int64(len(prefix)) }

// heapBytes returns the memory that indexing r takes.
func (r record) heapBytes() int64 {
	switch {
	case r.isEntry():
		return entryBytes
	case r.kind == kindSerial:
		return dirCost(r.name)
	}
	return 0
}

// Crowded returns channels that signal when [Store.ShouldShrink] may have become true.
func (s *Store) Crowded() (memory, disk <-chan struct{}) { return s.memory.Crowded(), s.disk.Crowded() }

// ShouldShrink reports whether the store holds memory or disk space that its tenant needs.
func (s *Store) ShouldShrink() bool {
	needsMemory := s.waiters.Load() > 0 || s.memory.ShouldShrink()
	return (s.Records() > 0 && needsMemory) || (s.disk.Used() > minGarbageBytes && s.disk.ShouldShrink())
}

// NeedRoom makes [Store.ShouldShrink] return true until done is called, unless the store is empty. Call it when a
// request has failed for lack of memory, so that memory is freed for the retry. Without this call the shortage could go
// unnoticed, because the failed request has already released its own memory.
func (s *Store) NeedRoom() (done func()) {
	s.waiters.Add(1)
	return func() { s.waiters.Add(-1) }
}

// evictionTimeout limits the wait for the cache to free disk space. Writers of the store wait too.
const evictionTimeout = 2 * time.Second

// charge charges n bytes of log. On disk, it then waits until the cache has made room for them.
func charge(a *budget.Account, onDisk bool, n int64) error {
	ok := a.Charge(n)
	switch {
	case !ok && onDisk:
		return fmt.Errorf("disk space: %w", budget.ErrExhausted)
	case !ok:
		return ErrNoMemory
	case !onDisk:
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), evictionTimeout)
	defer cancel()
	err := a.MakeRoom(ctx, n)
	if err != nil {
		a.Release(n)
	}
	return err
}
