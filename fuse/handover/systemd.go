package handover

import (
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// Notify sends a state such as "READY=1" to systemd; see sd_notify(3). It does nothing if
// NOTIFY_SOCKET is unset, and fails if that socket is unreachable.
func Notify(state string) error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("service manager: %w", err)
	}
	defer unix.Close(fd)
	if err := unix.Sendto(fd, []byte(state), unix.MSG_NOSIGNAL, &unix.SockaddrUnix{Name: socket}); err != nil {
		return fmt.Errorf("service manager: %w", err)
	}
	return nil
}

// RunWatchdog sends systemd watchdog heartbeats, if WatchdogSec= is set, until done is closed.
func RunWatchdog(done <-chan struct{}) {
	us, err := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64)
	if pid := os.Getenv("WATCHDOG_PID"); err != nil || us <= 0 || (pid != "" && pid != strconv.Itoa(os.Getpid())) {
		<-done
		return
	}
	tick := time.NewTicker(max(time.Duration(us)*time.Microsecond/4, time.Millisecond))
	defer tick.Stop()
	for {
		select {
		case <-done:
			return
		case <-tick.C:
			_ = Notify("WATCHDOG=1") // retried on the next tick
		}
	}
}
