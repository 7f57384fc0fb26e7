package process

import (
	"runtime"
	"time"

	"github.com/shardwell/shardwell/base/meter"
)

const (
	// InspectTimeout limits a read of /proc. Such a read can block on the FUSE request that is being served.
	InspectTimeout = 10 * time.Second
	// freeCPUTime covers the inspection of an ordinary process, which should not wait.
	freeCPUTime = time.Millisecond
	// restFactor limits costlier inspections to about a quarter of a core for each slot.
	restFactor = 3
)

// A Limiter bounds the CPU time spent on inspecting processes. A process can make its inspection costly by having many
// groups or descriptors. The channel's capacity is the number of inspections that can run at once. After a costly
// inspection, its slot stays unavailable for a time in proportion to the cost.
type Limiter chan struct{}

// Inspect waits for a slot of l, calls inspect and returns its result. It returns the zero value if inspect takes
// longer than InspectTimeout.
func Inspect[T any](l Limiter, inspect func() T) (result T) {
	l <- struct{}{}
	var found T
	done := make(chan time.Duration, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		start := meter.ThreadCPUTime()
		found = inspect()
		done <- meter.ThreadCPUTime() - start
	}()
	select {
	case cost := <-done:
		time.AfterFunc(restFactor*(cost-freeCPUTime), func() { <-l })
		return found
	case <-time.After(InspectTimeout):
		<-l // the read may be waiting for a request that needs the slot
		return result
	}
}

// Fate calls [FateOf] in a slot of l. It returns Unknown if the call times out.
func (l Limiter) Fate(thread uint32) Fate { return Inspect(l, func() Fate { return FateOf(thread) }) }
