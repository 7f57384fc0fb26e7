package accounting

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/process"
)

const (
	// maxCheapStatusBytes allows for about a thousand groups. With the 65,536 that a process may have, a read of
	// its status takes over 20 ms of CPU time.
	maxCheapStatusBytes = 8 << 10
	// costlyPause is how long a mount's threads count as invisible after such a read.
	costlyPause = 10 * time.Second
)

// pauseAfterCostly wraps inspect so that it reports all threads as invisible for costlyPause after a costly call. That
// bounds the CPU time that one mount's threads can cause.
func pauseAfterCostly(inspect func(uint32) (threadState, bool)) func(uint32) (threadState, bool) {
	var resume time.Time
	return func(thread uint32) (threadState, bool) {
		if time.Now().Before(resume) {
			return threadState{}, false
		}
		t, ok := inspect(thread)
		if t.costly {
			resume = time.Now().Add(costlyPause)
		}
		return t, ok
	}
}

// A threadState is what /proc says about a thread.
type threadState struct {
	process uint32
	state   byte // R for running or runnable, D for a wait for I/O; see proc(5)
	costly  bool // see maxCheapStatusBytes
	inFUSE  bool // asleep until a FUSE request is answered
	inWait  bool // asleep until a child exits
	// ran and delayed are the thread's total times on a CPU and in the queue for one. They are set only in
	// state R, and only if the kernel has CONFIG_SCHED_INFO.
	ran, delayed time.Duration
}

// inspectThread reports false if the thread has exited or is not visible. Unlike the stat file, the files
// that it reads never wait for the thread.
func inspectThread(id uint32) (t threadState, ok bool) {
	read := func(name string) string {
		text, _ := process.Read(id, name) // an error gives no fields
		return text
	}
	status := read("status")
	t.costly = len(status) > maxCheapStatusBytes
	field := func(name string) string {
		_, rest, _ := strings.Cut(status, "\n"+name+":\t")
		value, _, _ := strings.Cut(rest, "\n")
		return value
	}
	pid, err := strconv.ParseUint(field("Tgid"), 10, 32)
	state := field("State")
	if err != nil || state == "" || state[0] == 'Z' || state[0] == 'X' {
		return t, false
	}
	t.process = uint32(pid)
	t.state = state[0]
	if t.state == 'R' {
		_, _ = fmt.Sscan(read("schedstat"), &t.ran, &t.delayed)
	} else {
		function := read("wchan")
		t.inWait = function == "do_wait"
		// The compiler may have inlined the first of these into the second.
		t.inFUSE = function == "request_wait_answer" || strings.HasSuffix(function, "fuse_simple_request")
	}
	return t, true
}
