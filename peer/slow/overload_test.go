package slow

import (
	"os/exec"
	"runtime"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/shorttest"
)

// pinToOneCore restricts the calling thread and its future children to one of its cores.
func pinToOneCore() error {
	var allowed, one unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return err
	}
	core := 0
	for !allowed.IsSet(core) {
		core++
	}
	one.Set(core)
	return unix.SchedSetaffinity(0, &one)
}

func TestStarvedThreadIsNoticed(t *testing.T) {
	shorttest.Skip(t)
	runtime.LockOSThread() // never unlocked, so that the thread and its settings end with the test
	if err := pinToOneCore(); err != nil {
		t.Fatal(err)
	}
	for range 16 {
		busy := exec.CommandContext(t.Context(), "sh", "-c", "while :; do :; done")
		busy.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := busy.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = busy.Wait() })
	}
	if !isStarved() {
		t.Error("a thread that shares its core with 16 busy processes does not count as starved")
	}
}
