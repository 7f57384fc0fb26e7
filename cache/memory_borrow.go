package cache

import (
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
)

// During one origin request, a fast link delivers more data than the fixed part of the memory tier holds. Most of a
// node's other memory is set aside for names and open files, and is usually free. When prefetching runs short of
// memory, the tier therefore borrows from there, up to the amount that the measured rate needs.
const (
	// loanStep is the number of blocks that are borrowed at a time.
	loanStep = 64
	// loanRetryDelay is the pause after a loan was refused, and between attempts to repay blocks that are in use.
	loanRetryDelay = 100 * time.Millisecond
)

// A Lender lends memory to the memory tier. *budget.Account implements it.
type Lender interface {
	// Set changes the size of the loan, and reports whether it did. It does not block, and never refuses a reduction.
	Set(bytes int64) bool
	// Crowded returns a channel that signals when ShouldShrink may have become true.
	Crowded() <-chan struct{}
	// ShouldShrink reports whether the memory is needed elsewhere.
	ShouldShrink() bool
}

// A loan is the borrowed part of the memory tier.
type loan struct {
	needed atomic.Bool // prefetching has been short of the fixed part since the last call of repayUnneeded

	mu      sync.Mutex // is taken after scheduler.mu, and before pageStore.mu
	blocks  int
	retryAt time.Time
}

// borrow enlarges the memory tier if it is too small for the blocks in flight, and also too small for a window of
// windowBlocks. Blocks with space reserved on disk count too, because they may have to wait in memory for the disk.
func (c *Cache) borrow(windowBlocks int64) {
	reserved := c.reserved[memorySpace].Load() + c.reserved[diskSpace].Load() + c.dirty.Load()
	fixed := int64(c.pages.fixed - c.pages.maxOwned)
	// One object may fill only half of the tier; see prefetchSpace.
	if c.cfg.Lender == nil || 3*reserved < fixed || 2*windowBlocks <= fixed {
		return
	}
	l := &c.loan
	l.needed.Store(true)
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Now().Before(l.retryAt) {
		return
	}
	for min(3*reserved, 2*windowBlocks) > fixed+int64(l.blocks) {
		if !c.cfg.Lender.Set(int64(l.blocks+loanStep)*c.cfg.Geometry.BlockBytes) || !c.cfg.Arena.Grow(loanStep) {
			c.cfg.Lender.Set(int64(l.blocks) * c.cfg.Geometry.BlockBytes)
			l.retryAt = time.Now().Add(loanRetryDelay)
			break
		}
		l.blocks += loanStep
	}
	if c.pages.borrowed() != int64(l.blocks) {
		c.pages.resize(l.blocks)
	}
}

// repayUnneeded returns the loan if prefetching has not needed it since the previous call.
func (c *Cache) repayUnneeded() {
	if !c.loan.needed.Swap(false) {
		c.repay()
	}
}

// repay returns the borrowed memory that is not referenced, and reports whether that was all.
func (c *Cache) repay() bool {
	l := &c.loan
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.blocks == 0 {
		return true
	}
	inUse := c.pages.resize(0)
	l.blocks -= c.cfg.Arena.Shrink(l.blocks - inUse)
	l.retryAt = time.Now().Add(2 * loanRetryDelay)
	c.cfg.Lender.Set(int64(l.blocks) * c.cfg.Geometry.BlockBytes)
	return l.blocks == 0
}

// repayNow is like repay, but gives up prefetched blocks if necessary. Their readers fetch them again.
func (c *Cache) repayNow() bool {
	if c.repay() || !c.cfg.Lender.ShouldShrink() {
		return true
	}
	c.mu.Lock()
	objects := slices.Collect(maps.Values(c.objects))
	c.mu.Unlock()
	for _, o := range objects {
		o.releaseUnread(0, math.MaxUint32)
	}
	return c.repay()
}

// borrowed returns how many pages the store may hold beyond its fixed part.
func (s *pageStore) borrowed() int64 { return s.max.Load() - int64(s.fixed) }

// resize lets the store hold some blocks beyond its fixed part, and evicts copies that then do not fit. It returns
// how many pages it still has beyond its fixed part.
func (s *pageStore) resize(borrowed int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.max.Store(int64(s.fixed + borrowed))
	for class := range evict.Copy + 1 {
		for head := &s.lru[class]; head.next != head && s.used > s.fixed+borrowed; {
			s.remove(head.next)
		}
	}
	return max(0, s.used-s.fixed)
}
