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
	// maxWchanTime limits the wait for a thread's wchan file. Some kernels block that read while the thread is in
	// execve, which can itself be waiting for the close of a file.
	maxWchanTime = 10 * time.Millisecond
)

// An inspectFunc returns the state of a thread, or false if the thread has exited or is not visible.
type inspectFunc func(thread uint32) (threadState, bool)

// pauseAfterCostly wraps inspect so that it reports all threads as invisible for costlyPause after a costly call. That
// bounds the CPU time that one mount's threads can cause.
func pauseAfterCostly(inspect inspectFunc) inspectFunc {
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

// An inspector reads the state of one mount's threads. It is not safe for concurrent use.
type inspector struct {
	read    func(thread uint32, name string) string // a file in /proc, or "" after an error
	overdue chan string                             // receives the result of a read that took over maxWchanTime
}

func inspectProc() inspectFunc {
	i := &inspector{read: func(thread uint32, name string) string {
		text, _ := process.Read(thread, name)
		return text
	}}
	return i.inspect
}

// inspect is an inspectFunc. It avoids the stat file, which can wait for the thread on any kernel.
func (i *inspector) inspect(id uint32) (t threadState, ok bool) {
	status := i.read(id, "status")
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
		_, _ = fmt.Sscan(i.read(id, "schedstat"), &t.ran, &t.delayed)
	} else {
		function := i.sleepsIn(id)
		t.inWait = function == "do_wait"
		// The compiler may have inlined the first of these into the second.
		t.inFUSE = function == "request_wait_answer" || strings.HasSuffix(function, "fuse_simple_request")
	}
	return t, true
}

// sleepsIn returns the kernel function in which a thread sleeps. It returns "" if that takes over maxWchanTime, and
// then for all threads until that read has ended.
func (i *inspector) sleepsIn(id uint32) string {
	if i.overdue != nil && len(i.overdue) == 0 {
		return ""
	}
	result := make(chan string, 1)
	go func() { result <- i.read(id, "wchan") }()
	select {
	case function := <-result:
		return function
	case <-time.After(maxWchanTime):
		i.overdue = result
		return ""
	}
}
