package fuse

import (
	"log/slog"
	"os"
	"strconv"
	"sync"
)

// A readahead controls the kernel's readahead size for one mount. This requires root.
//
// The kernel copies the mount's size into each descriptor when its OPEN request completes, so a
// change just before the reply selects the size for that descriptor. Concurrent opens can get each
// other's size, which affects only performance.
type readahead struct {
	log *slog.Logger

	mu    sync.Mutex
	path  string // in sysfs; empty before attach and after an error
	bytes int64  // latest value written
}

// attach selects the mount by its "major:minor" device and forgets the latest size.
func (r *readahead) attach(device string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.path = "/sys/class/bdi/" + device + "/read_ahead_kb"
	r.bytes = 0
}

// set sets the size for files opened from now on.
func (r *readahead) set(bytes int64) {
	bytes = max(bytes, int64(os.Getpagesize())) // with less, a large read takes one request per page
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.path == "" || r.bytes == bytes {
		return
	}
	r.bytes = bytes
	if err := os.WriteFile(r.path, strconv.AppendInt(nil, bytes>>10, 10), 0); err != nil {
		r.path = ""
		if os.Geteuid() == 0 {
			r.log.Warn("cannot set kernel readahead", "error", err)
		}
	}
}
