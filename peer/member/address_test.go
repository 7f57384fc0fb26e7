package member

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// A public IPv4 address takes precedence over a private IPv6 address.
func TestDefaultAddr(t *testing.T) {
	if os.Geteuid() != 0 && os.Getenv("CI") != "true" {
		t.Skip("a network namespace needs root")
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, so the thread and its namespace end with the goroutine
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			t.Error(err)
			return
		}
		if _, err := defaultAddr(); err != errNoAddress {
			t.Errorf("without an address: %v", err)
		}
		for _, c := range []string{"link set lo up", "link add eth0 type veth peer name other", "link set eth0 up", "link set other up",
			"addr add fd00::2/64 dev eth0", "addr add 11.22.33.2/24 dev eth0"} {
			if out, err := exec.Command("ip", strings.Fields(c)...).CombinedOutput(); err != nil {
				t.Errorf("ip %s: %v: %s", c, err, out)
				return
			}
		}
		for _, route := range []string{"", "route add default via 11.22.33.1"} {
			if route != "" {
				if out, err := exec.Command("ip", strings.Fields(route)...).CombinedOutput(); err != nil {
					t.Errorf("ip %s: %v: %s", route, err, out)
				}
			}
			if a, err := defaultAddr(); err != nil || a.String() != "11.22.33.2" {
				t.Errorf("%q: %v, %v", route, a, err)
			}
		}
	}()
	<-done
}
