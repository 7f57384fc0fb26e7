package kernel

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"syscall"
	"time"
	"unsafe"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/process"
)

// The kernel sends INTERRUPT once, for any signal, and then waits for the reply. To tell signals
// apart, the server polls the caller's pending set in /proc while the request is in flight.
const (
	// checkInterval is the polling interval for interrupted requests. It grows up to scanInterval
	// to keep polling below 1/checkCPUDivisor of a core.
	checkInterval   = 200 * time.Millisecond
	checkCPUDivisor = 10
	// scanInterval is the polling interval for slow reads; see [watcher.interrupted].
	scanInterval = time.Second
	// signalGrace delays cancellation for slowSignals and for callers that are not visible in
	// /proc.
	signalGrace = time.Second
)

// signals is a signal set in the format of /proc: signal n is bit n-1.
type signals uint64

func setOf(all ...syscall.Signal) (s signals) {
	for _, n := range all {
		s |= 1 << (n - 1)
	}
	return s
}

// routineSignals never interrupt a request. Programs receive them constantly (Go preemption,
// profiling timers, child and terminal events) and do not expect file I/O to fail as a result.
var routineSignals = setOf(unix.SIGURG, unix.SIGPROF, unix.SIGVTALRM, unix.SIGCHLD, unix.SIGWINCH, unix.SIGCONT)

// slowSignals interrupt only requests older than signalGrace. SIGALRM may be a timeout or a
// profiler tick. Job control signals should not cause errors, but the shell blocks until the call
// returns. Garbage collectors and setuid use SIGPWR, SIGXCPU and real-time signals to stop all
// threads.
var slowSignals = setOf(
	unix.SIGALRM,
	unix.SIGSTOP,
	unix.SIGTSTP,
	unix.SIGTTIN,
	unix.SIGTTOU,
	unix.SIGPWR,
	unix.SIGXCPU,
) |
	(1<<64 - 1<<32)

var killSignal = setOf(unix.SIGKILL) // also pending in the threads of an exiting process

// report records an INTERRUPT. It ignores requests that have completed.
func (f *inflight) report(unique uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.all[unique]
	if r == nil || !r.reported.CompareAndSwap(0, time.Now().UnixNano()) {
		return
	}
	f.fresh = append(f.fresh, r)
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// takeFresh returns the requests interrupted since the last call.
func (f *inflight) takeFresh() []*request {
	f.mu.Lock()
	defer f.mu.Unlock()
	fresh := f.fresh
	f.fresh = nil
	return fresh
}

// suspects returns the interrupted requests and, if long is set, slow reads. The second result
// reports whether any request was interrupted.
func (f *inflight) suspects(now time.Time, long bool) (all []*request, reported bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, r := range f.all {
		switch {
		case r.reported.Load() != 0:
			reported = true
			all = append(all, r)
		case long && now.Sub(r.start) >= scanInterval && r.header.Opcode == opRead:
			all = append(all, r)
		}
	}
	return all, reported
}

// watchCallers cancels the requests of signaled callers until ctx is done.
func (c *Conn) watchCallers(ctx context.Context) {
	w := watcher{samePIDNamespace: !c.adopted && !c.cfg.ExternalMount}
	timer := time.NewTimer(scanInterval)
	defer timer.Stop()
	var scanned time.Time
	idle := true // no interrupted request is in flight
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.inflight.wake:
			c.checkCallers(&w, c.inflight.takeFresh())
			if idle {
				idle = false
				timer.Reset(checkInterval)
			}
		case <-timer.C:
			now := time.Now()
			long := now.Sub(scanned) >= scanInterval
			if long {
				scanned = now
			}
			all, reported := c.inflight.suspects(now, long)
			c.checkCallers(&w, all)
			pause := scanInterval
			idle = !reported
			if !idle {
				pause = min(scanInterval, max(checkInterval, checkCPUDivisor*time.Since(now)))
			}
			timer.Reset(pause)
		}
	}
}

func (c *Conn) checkCallers(w *watcher, all []*request) {
	for _, r := range all {
		if r.ctx.Err() != nil {
			continue
		}
		c.cfg.Stats.SignalChecks.Add(1)
		if w.interrupted(r, time.Now()) {
			c.cfg.Stats.Interrupted.Add(1)
			r.cancel()
		}
	}
}

// A watcher inspects calling threads through /proc.
type watcher struct {
	buf []byte
	// samePIDNamespace is set if this process created the mount. The kernel reports PIDs in the
	// mounter's namespace, so only then does a missing PID mean that the caller exited.
	samePIDNamespace bool
}

// interrupted reports whether r should be canceled.
//
// The kernel sends no INTERRUPT for page cache readahead. Failing a slow readahead request makes
// the kernel retry with an interruptible single-page read. A caller blocked in a page fault would
// get SIGBUS, so its read continues. Slow readahead for an exited caller is canceled because it
// keeps the file open.
//
// Nor does the kernel send one for an O_DIRECT read. A process cannot finish exiting until those that it has submitted
// with libaio are answered. Any thread can collect their results, so they are canceled only if the whole process exits.
func (w *watcher) interrupted(r *request, now time.Time) bool {
	h := &r.header
	pending := signals(0)
	ok := false
	if h.Pid != 0 {
		pending, ok = w.pending(h.Pid)
	}
	reported := r.reported.Load()
	mayOutliveThread := r.isDirectRead && reported == 0
	switch {
	case mayOutliveThread && (!ok || w.isExiting(h.Pid)):
		return r.process != 0 && w.isProcessExiting(r.process)
	case !ok && reported == 0:
		return w.samePIDNamespace && h.Opcode == opRead && now.Sub(r.start) >= signalGrace && exited(h.Pid)
	case !ok:
		return now.Sub(time.Unix(0, reported)) >= signalGrace
	case h.Opcode == opSetlkw && now.Sub(r.start) >= signalGrace:
		return true // a debugger stops a thread without a signal, and the kernel restarts this call
	case pending&killSignal != 0, h.Opcode == opRead && reported == 0 && w.isExiting(h.Pid):
		return true
	}
	pending &^= routineSignals
	if now.Sub(r.start) < signalGrace {
		pending &^= slowSignals
	}
	if pending == 0 {
		return false
	}
	if h.Opcode != opRead {
		return true
	}
	call, ok := w.systemCall(h.Pid)
	if !ok {
		return reported != 0
	}
	return slices.Contains(readCalls, call)
}

// exited reports whether a thread no longer exists. ID 0 denotes another PID namespace.
func exited(tid uint32) bool { return tid != 0 && unix.Kill(int(tid), 0) == unix.ESRCH }

// isDirectRead reports whether req is a READ of a file that was opened with O_DIRECT.
func isDirectRead(req []byte) bool {
	isRead := headerOf(req).Opcode == opRead && len(req) >= int(unsafe.Sizeof(gofuse.ReadIn{}))
	return isRead && as[gofuse.ReadIn](req).Flags&unix.O_DIRECT != 0
}

// isProcessExiting reports whether all threads of a process have begun to exit.
func (w *watcher) isProcessExiting(id uint32) bool {
	threads, err := process.Threads(id)
	if err != nil {
		return w.samePIDNamespace && process.Gone(err)
	}
	return !slices.ContainsFunc(threads, func(tid uint32) bool { return !w.isExiting(tid) && !exited(tid) })
}

// isExiting reports whether a thread has begun to exit.
func (w *watcher) isExiting(tid uint32) bool {
	const flagsField, exiting = 6, 0x4 // counted from the end of the name; PF_EXITING
	if !w.read(tid, "stat") {
		return false
	}
	fields := bytes.Fields(w.buf[bytes.LastIndexByte(w.buf, ')')+1:])
	if len(fields) <= flagsField {
		return false
	}
	flags, _ := strconv.ParseUint(string(fields[flagsField]), 10, 32) // the field is a number
	return flags&exiting != 0
}

// pending returns a thread's pending, unblocked signals, or false if the thread is not visible.
func (w *watcher) pending(tid uint32) (signals, bool) {
	if !w.read(tid, "status") {
		return 0, false
	}
	own, ok1 := w.signals("\nSigPnd:\t")
	shared, ok2 := w.signals("\nShdPnd:\t")
	blocked, ok3 := w.signals("\nSigBlk:\t")
	return (own | shared) &^ blocked, ok1 && ok2 && ok3
}

// signals parses a signal set from the status file in w.buf.
func (w *watcher) signals(field string) (signals, bool) {
	_, rest, ok := bytes.Cut(w.buf, []byte(field))
	if !ok || len(rest) < 16 {
		return 0, false
	}
	v, err := strconv.ParseUint(string(rest[:16]), 16, 64)
	return signals(v), err == nil
}

// readCalls lists the system calls that read files. A caller blocked anywhere else is in a page
// fault.
var readCalls = []int{unix.SYS_READ, unix.SYS_READV, unix.SYS_PREAD64, unix.SYS_PREADV, unix.SYS_PREADV2,
	unix.SYS_SENDFILE, unix.SYS_SPLICE, unix.SYS_COPY_FILE_RANGE, unix.SYS_IO_SUBMIT, unix.SYS_IO_URING_ENTER}

// noCall means that a thread is not blocked in a system call.
const noCall = -1

// systemCall returns the system call a thread is blocked in, or false if the thread is not visible.
func (w *watcher) systemCall(tid uint32) (int, bool) {
	if !w.read(tid, "syscall") {
		return 0, false
	}
	word, _, _ := bytes.Cut(bytes.TrimSpace(w.buf), []byte(" "))
	if string(word) == "running" {
		return noCall, true
	}
	call, err := strconv.Atoi(string(word))
	return call, err == nil
}

// read loads /proc/tid/name into w.buf.
func (w *watcher) read(tid uint32, name string) bool {
	text, err := process.Read(tid, name)
	w.buf = append(w.buf[:0], text...)
	return err == nil && text != ""
}
