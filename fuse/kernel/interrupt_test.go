package kernel

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// An interrupted caller that is not visible in /proc is released after signalGrace.
func TestInvisibleCaller(t *testing.T) {
	var w watcher
	r := &request{start: time.Now()}
	r.header.Opcode = opLookup
	for _, pid := range []uint32{0, 1 << 30} {
		r.header.Pid = pid
		now := time.Now()
		r.reported.Store(0)
		if w.interrupted(r, now.Add(time.Hour)) {
			t.Error("canceled without an INTERRUPT")
		}
		r.reported.Store(now.UnixNano())
		if w.interrupted(r, now.Add(signalGrace/2)) || !w.interrupted(r, now.Add(signalGrace+time.Millisecond)) {
			t.Error("not canceled exactly after signalGrace")
		}
	}
	// Reads for an exited caller are canceled, but only if PIDs are comparable.
	for _, samePIDNamespace := range []bool{false, true} {
		for _, c := range []struct {
			pid  uint32
			op   uint32
			ends bool
		}{{1 << 30, opRead, true}, {1 << 30, opLookup, false}, {0, opRead, false}, {uint32(os.Getpid()), opRead, false}} {
			w.samePIDNamespace = samePIDNamespace
			r.header.Pid, r.header.Opcode = c.pid, c.op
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

// Any thread can collect the result of an asynchronous read, so the read ends with its process and not with its thread.
func TestDirectReadOutlivesItsThread(t *testing.T) {
	const missing = 1 << 30
	child := exec.Command(os.Args[0], "-test.run=^$")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer child.Wait()
	if err := unix.Waitid(unix.P_PID, child.Process.Pid, new(unix.Siginfo), unix.WEXITED|unix.WNOWAIT, nil); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name             string
		process          int
		samePIDNamespace bool
		ends             bool
	}{
		{"running", os.Getpid(), true, false},
		{"unknown", 0, true, false},
		{"exiting", child.Process.Pid, true, true},
		{"exiting, after a restart", child.Process.Pid, false, true},
		{"gone", missing, true, true},
		{"invisible", missing, false, false},
	} {
		w := watcher{samePIDNamespace: c.samePIDNamespace}
		r := &request{start: time.Now(), isDirectRead: true, process: uint32(c.process)}
		r.header.Opcode = opRead
		r.header.Pid = missing
		if got := w.interrupted(r, r.start.Add(time.Minute)); got != c.ends {
			t.Errorf("%s: canceled: %t", c.name, got)
		}
	}
}
