package kernel

import (
	"context"
	"io/fs"
	"math"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

// noLimit is the limit of a wait that the kernel does not watch.
const noLimit = time.Duration(math.MaxInt64)

// waitLimits says how long requests may stay unanswered. Each limit is three quarters of the kernel's, which leaves
// time for a restart of the daemon.
type waitLimits struct {
	// request applies to all requests. The kernel would abort the whole connection.
	request time.Duration
	// sleep applies to requests that make a thread sleep uninterruptibly, as a FLUSH does, or any request that holds a
	// lock in the kernel. The kernel would panic.
	sleep time.Duration
}

// readWaitLimits reads the kernel's settings from sys, which is /proc/sys.
func readWaitLimits(sys fs.FS) waitLimits {
	number := func(name string) int64 {
		text, _ := fs.ReadFile(sys, name) // a kernel without the setting has no limit
		n, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 32)
		return n
	}
	limit := func(name string) time.Duration {
		seconds := number(name)
		if seconds <= 0 {
			return noLimit
		}
		return time.Duration(seconds) * (time.Second * 3 / 4)
	}
	l := waitLimits{request: min(limit("fs/fuse/default_request_timeout"), limit("fs/fuse/max_request_timeout"))}
	l.sleep = l.request
	if number("kernel/hung_task_panic") != 0 {
		l.sleep = min(l.sleep, limit("kernel/hung_task_timeout_secs"))
	}
	return l
}

// failOverdue answers the requests that exceed the limits in sys with an error, until ctx is done.
func (c *Conn) failOverdue(ctx context.Context, sys fs.FS) {
	const reread = 10 // scans
	var limits waitLimits
	for scans := 0; backoff.Sleep(ctx, scanInterval) == nil; scans++ {
		if scans%reread == 0 {
			limits = readWaitLimits(sys)
		}
		for _, r := range c.inflight.takeOverdue(limits) {
			c.cfg.Logger.Error("failing a call before the kernel's limit for its duration",
				"operation", opOf(r.header.Opcode).String(), "waited", time.Since(r.start))
			_ = c.replyStatus(r.header.Unique, syscall.EIO) // the kernel ignores the handler's reply
			if !storesData(r.header.Opcode) {
				c.inflight.abandon(r)
			}
		}
	}
}

// storesData reports whether the handler of a request should go on without its caller, so that no file is lost.
func storesData(opcode uint32) bool { return opcode == opFlush || opcode == opRelease }

// takeOverdue returns the requests that have exceeded their limit since the last call.
func (f *inflight) takeOverdue(limits waitLimits) (overdue []*request) {
	if limits.sleep == noLimit {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, r := range f.all {
		limit := limits.sleep
		if r.header.Opcode == opSetlkw || r.header.Opcode == opRelease {
			limit = limits.request
		}
		if !r.abandoned && !r.overdue && time.Since(r.start) > limit {
			r.overdue = true
			overdue = append(overdue, r)
		}
	}
	return overdue
}
