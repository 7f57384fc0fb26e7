package disk

import (
	"sync"
	"sync/atomic"
	"time"
)

// damageQuietTime is how long after a checksum failure another one counts as recurring. It equals the interval of the
// scrubber, so that failures cause no more rounds of rereading than that does.
const damageQuietTime = scrubInterval

// A damageHistory records the checksum failures of a directory. Damage rarely stops at one file, so each failure makes
// all files unverified for passthrough. It is safe for concurrent use.
type damageHistory struct {
	count atomic.Uint32

	mu       sync.Mutex
	last     time.Time
	recurred bool // the last failure came within damageQuietTime of the one before
}

func (h *damageHistory) add() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.recurred = time.Since(h.last) < damageQuietTime
	h.last = time.Now()
	h.count.Add(1)
}

// isRecurring reports whether failures keep coming. The next one would undo any verification in the background, so
// only the reads that happen anyway verify files meanwhile.
func (h *damageHistory) isRecurring() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.recurred && time.Since(h.last) < damageQuietTime
}

// distrustAfterDamage restarts the verification of b if a checksum has failed since it began.
func (b *blockFile) distrustAfterDamage() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if failures := b.f.d.damage.count.Load(); failures != b.failures {
		b.restartVerification(failures)
	}
}

// restartVerification marks all present blocks unverified. failures is the current count of the directory's
// damageHistory. b.mu must be held, unless b is still being loaded.
func (b *blockFile) restartVerification(failures uint32) {
	b.failures = failures
	b.verified.Store(newBitmap(b.blocks))
	b.unverified.Store(int64(b.present.Load()))
}
