package namespace

import (
	"sync"

	"github.com/shardwell/shardwell/fuse/budget"
)

// Estimated memory use.
const (
	listingBytes = 128 << 10 // a listing in progress, with one page of typical keys
	refreshBytes = 4 << 10   // the goroutine of a scheduled refresh
	skippedBytes = 40        // a skipped key without its name
)

// reserve charges n bytes to a if they fit.
func reserve(a *budget.Account, n int64) bool {
	ok := a.Add(n)
	if !ok {
		a.Add(-n)
	}
	return ok
}

// A listingLimit bounds the listings in progress, which outlive interrupted requests. It always
// allows one, so that other mounts cannot block this one.
type listingLimit struct {
	memory *budget.Account

	mu      sync.Mutex
	running int
	ended   chan struct{} // nil without waiters
}

// tryAcquire returns nil if a listing may start. Otherwise it returns a channel that is closed when
// the caller should try again.
func (l *listingLimit) tryAcquire() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.memory.Add(listingBytes) || l.running == 0 {
		l.running++
		return nil
	}
	l.memory.Add(-listingBytes)
	if l.ended == nil {
		l.ended = make(chan struct{})
	}
	return l.ended
}

func (l *listingLimit) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running--
	l.memory.Add(-listingBytes)
	if l.ended != nil {
		close(l.ended)
		l.ended = nil
	}
}
