package populate

import (
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// While a file is held, a full cache evicts more valuable data instead. These bounds limit what a sick holder costs.
const (
	maxHeldFiles = 64
	maxHoldTime  = 2 * pullTimeout // since the file's latest chunk was queued or offered
)

// heldFiles keeps objects open while they have queued chunks. To the disk cache, such a chunk is a copy of another
// node's data, and the first thing to evict. The zero value is ready for concurrent use.
type heldFiles struct {
	mu      sync.Mutex
	files   map[chunk.Object]*heldFile
	stopped bool
}

type heldFile struct {
	users int
	close func()
	timer *time.Timer
}

// hold takes over an open file of obj, with the caller as one user.
func (h *heldFiles) hold(obj chunk.Object, closeFile func()) {
	h.mu.Lock()
	f := h.files[obj]
	isTaken := f == nil && len(h.files) < maxHeldFiles && !h.stopped
	if isTaken {
		if h.files == nil {
			h.files = make(map[chunk.Object]*heldFile)
		}
		h.files[obj] = &heldFile{1, closeFile, time.AfterFunc(maxHoldTime, func() { h.release(obj) })}
	} else if f != nil {
		f.users++
	}
	h.mu.Unlock()
	if !isTaken {
		closeFile()
	}
}

// addUsers changes the number of users of obj, if it is held, and releases it with the last one.
func (h *heldFiles) addUsers(obj chunk.Object, n int) {
	h.mu.Lock()
	f := h.files[obj]
	if f != nil {
		f.users += n
		f.timer.Reset(maxHoldTime)
	}
	isUnused := f != nil && f.users <= 0
	h.mu.Unlock()
	if isUnused {
		h.release(obj)
	}
}

func (h *heldFiles) release(obj chunk.Object) {
	h.mu.Lock()
	f := h.files[obj]
	delete(h.files, obj)
	h.mu.Unlock()
	if f != nil {
		f.timer.Stop()
		f.close()
	}
}

// stop releases all files, and holds no more.
func (h *heldFiles) stop() {
	h.mu.Lock()
	h.stopped = true
	files := h.files
	h.files = nil
	h.mu.Unlock()
	for _, f := range files {
		f.timer.Stop()
		f.close()
	}
}
