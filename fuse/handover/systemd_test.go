package handover

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

func TestNotifyAndWatchdog(t *testing.T) {
	for _, socket := range []string{filepath.Join(t.TempDir(), "notify"), fmt.Sprint("@shardwell-test-", os.Getpid())} {
		manager, err := net.ListenPacket("unixgram", socket)
		if err != nil {
			t.Fatal(err)
		}
		defer manager.Close()
		receive := func(want string) {
			t.Helper()
			_ = manager.SetReadDeadline(time.Now().Add(time.Minute))
			buf := make([]byte, 100)
			n, _, err := manager.ReadFrom(buf)
			if err != nil || string(buf[:n]) != want {
				t.Errorf("%s received %q, %v; want %q", socket, buf[:n], err, want)
			}
		}
		t.Setenv("NOTIFY_SOCKET", socket)
		if err := Notify("READY=1"); err != nil {
			t.Fatal(err)
		}
		receive("READY=1")

		t.Setenv("WATCHDOG_USEC", "20000")
		stop := make(chan struct{})
		var watchdog sync.WaitGroup
		watchdog.Go(func() { RunWatchdog(stop) })
		receive("WATCHDOG=1")
		close(stop)
		manager.Close() // unblocks a heartbeat if the queue is full
		watchdog.Wait()
	}
}
