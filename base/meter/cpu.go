package meter

import (
	"time"

	"golang.org/x/sys/unix"
)

// ThreadCPUTime returns the CPU time that the calling thread has used. To compare two results, hold
// [runtime.LockOSThread] between the calls.
func ThreadCPUTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t) // every kernel has this clock
	return time.Duration(t.Nano())
}
