package kernel

import (
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A caller whose signals cannot be seen is let go after a while.
func TestUnseenCaller(t *testing.T) {
	var w watcher
	r := &request{bytes: make([]byte, inHeaderBytes), start: time.Now()}
	headerOf(r.bytes).Opcode = opLookup
	for _, pid := range []uint32{0, 1 << 30} {
		headerOf(r.bytes).Pid = pid
		now := time.Now()
		r.reported.Store(0)
		if w.interrupted(r, now.Add(time.Hour)) {
			t.Error("not reported, but ended")
		}
		r.reported.Store(now.UnixNano())
		if w.interrupted(r, now.Add(signalGrace/2)) || !w.interrupted(r, now.Add(signalGrace+time.Millisecond)) {
			t.Error("not ended after the grace, or before")
		}
	}
	// One that is nowhere has ended, if that can be known: nobody waits for what was read for it.
	for _, samePIDNamespace := range []bool{false, true} {
		for _, c := range []struct {
			pid  uint32
			op   uint32
			ends bool
		}{{1 << 30, opRead, true}, {1 << 30, opLookup, false}, {0, opRead, false}, {uint32(os.Getpid()), opRead, false}} {
			w.samePIDNamespace = samePIDNamespace
			headerOf(r.bytes).Pid, headerOf(r.bytes).Opcode = c.pid, c.op
			r.reported.Store(0)
			if got := w.interrupted(r, r.start.Add(time.Minute)); got != (c.ends && samePIDNamespace) || w.interrupted(r, r.start.Add(signalGrace/2)) {
				t.Errorf("%+v, seen %v: ended: %v", c, samePIDNamespace, got)
			}
		}
	}
}

func TestSignalSets(t *testing.T) {
	if all := routineSignals & slowSignals; all != 0 {
		t.Errorf("%b in both", all)
	}
	for _, n := range []syscall.Signal{unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGKILL, 32} {
		if (routineSignals|slowSignals)&setOf(n) != 0 {
			t.Errorf("signal %d does not interrupt at once", n)
		}
	}
	for _, n := range []syscall.Signal{33, 34, 64} {
		if slowSignals&setOf(n) == 0 {
			t.Errorf("signal %d interrupts at once", n)
		}
	}
}
