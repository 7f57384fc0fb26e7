package dirlog

import (
	"os"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// The Go runtime sends SIGURG to its threads at any time. Only older kernels, which `make e2e-kernels` boots, interrupt
// an allocation for that.
func TestAllocationSurvivesSignals(t *testing.T) {
	fd, err := unix.MemfdCreate("spill", unix.MFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	spill := os.NewFile(uintptr(fd), "spill")
	defer spill.Close()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	thread := unix.Gettid()
	go func() {
		for t.Context().Err() == nil {
			_ = unix.Tgkill(os.Getpid(), thread, unix.SIGURG)
			time.Sleep(5 * time.Millisecond)
		}
	}()
	for range 2000 {
		if err := allocate(spill, 0, extentBytes); err != nil {
			t.Fatal(err)
		}
		if err := punch(spill, 0, extentBytes); err != nil {
			t.Fatal(err)
		}
	}
}
