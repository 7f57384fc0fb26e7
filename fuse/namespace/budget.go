package namespace

import (
	"sync"

	"github.com/shardwell/shardwell/base/budget"
)

// Estimated memory use.
const (
	listingBytes = 128 << 10 // a listing in progress, with one page of typical keys
	skippedBytes = 40        // a skipped key without its name
)

// A listingLimit bounds the listings in progress, which outlive interrupted requests. The first
// is prepaid, so that it does not queue behind the deferrable work of the tenant's other mounts.
type listingLimit struct {
	memory *budget.Account

	mu      sync.Mutex
	running int
	refused bool          // the last attempt to start the first listing failed
	ended   chan struct{} // nil without waiters
}

// tryAcquire returns nil if a listing may start. Otherwise it returns a channel that is closed when
// the caller should try again.
func (l *listingLimit) tryAcquire() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refused = l.running == 0 && !l.memory.Prepay(l.memory.Used()+listingBytes) // walks use it too
	if !l.refused && l.memory.Charge(listingBytes) {
		l.running++
		return nil
	}
	if l.ended == nil {
		l.ended = make(chan struct{})
	}
	return l.ended
}

// exhausted reports whether there is no memory for even one listing, so that waiting is futile.
func (l *listingLimit) exhausted() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.refused
}

func (l *listingLimit) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running--
	l.memory.Release(listingBytes)
	if l.running == 0 {
		l.memory.Prepay(0)
	}
	if l.ended != nil {
		close(l.ended)
		l.ended = nil
	}
}
