package kernel

import (
	"sync/atomic"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/activity"
)

// initialCause returns what a request waits for unless its handler says otherwise. It reports false for
// requests that no program waits for, and for those with which tools inspect the mount.
func initialCause(opcode uint32) (activity.Cause, bool) {
	switch opcode {
	case opRelease, opReleasedir, opGetxattr, opListxattr, opStatfs, opSetlkw:
		return activity.CPU, false
	case opRead:
		return activity.CPU, true
	case opWrite:
		return activity.Disk, true
	case opLookup, opGetattr, opOpen, opOpendir, opReaddir, opReaddirplus:
		return activity.Metadata, true // those with a cached answer are served inline
	}
	return activity.Upload, true
}

// callerSlots is the number of threads that a callerSet can tell apart.
const callerSlots = 256

// A callerSet holds a sample of the threads that have sent requests. A slot holds a thread ID plus 1. It
// is written about once per thread and sample, so it adds no contention to requests.
type callerSet [callerSlots]atomic.Uint32

func (s *callerSet) add(h *gofuse.InHeader) {
	_, counts := initialCause(h.Opcode)
	slot := &s[h.Pid%callerSlots]
	if counts && h.Opcode != opGetattr && slot.Load() == 0 { // every path walk may send GETATTR
		slot.Store(h.Pid + 1)
	}
}

// TakeCallers returns a sample of up to 256 threads that have sent requests since the previous call. A
// thread in another PID namespace has the ID 0.
func (c *Conn) TakeCallers() (threads []uint32) {
	for i := range c.callers {
		if slot := &c.callers[i]; slot.Load() != 0 {
			threads = append(threads, slot.Swap(0)-1)
		}
	}
	return threads
}

// A Wait is a request that a thread is waiting for.
type Wait struct {
	Since time.Time
	Trace *activity.Trace
}

// Waits returns the oldest running request of each thread, keyed by thread ID.
func (c *Conn) Waits() map[uint32]Wait {
	waits := make(map[uint32]Wait)
	c.inflight.mu.Lock()
	defer c.inflight.mu.Unlock()
	for _, r := range c.inflight.all {
		_, counts := initialCause(r.header.Opcode)
		other, found := waits[r.header.Pid]
		if counts && (!found || r.start.Before(other.Since)) {
			waits[r.header.Pid] = Wait{r.start, &r.trace}
		}
	}
	return waits
}

// countBytes adds the bytes of a request that has ended with errno.
func (s *RequestStats) countBytes(r *request, errno syscall.Errno) {
	if errno != 0 {
		return
	}
	if r.header.Opcode == opWrite {
		s.WrittenBytes.Add(int64(as[gofuse.WriteIn](r.bytes).Size))
	}
	for from := range activity.NumSources {
		if n := r.trace.Bytes(from); n > 0 {
			s.Bytes[from].Add(n)
		}
	}
}
