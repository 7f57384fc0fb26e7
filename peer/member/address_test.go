package member

import (
	"net/netip"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
)

// A public IPv4 address takes precedence over a private IPv6 address.
func TestDefaultAddr(t *testing.T) {
	machinetest.Need(t, machinetest.NetworkNamespace)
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
			"addr add fd00::2/64 dev eth0", "addr add 11.22.33.2/24 dev eth0",
			"link add ib0 type veth peer name ib1", "link set ib0 up", "addr add fd01::2/64 dev ib0",
			"addr add 169.254.0.2/16 dev ib0", "addr add 10.8.0.2/16 dev ib0", "addr add 10.9.0.2/16 dev ib1"} {
			if out, err := exec.Command("ip", strings.Fields(c)...).CombinedOutput(); err != nil {
				t.Errorf("ip %s: %v: %s", c, err, out)
				return
			}
		}
		checkResolveAddr(t)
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

// checkResolveAddr runs in the namespace of TestDefaultAddr, where ib1 is down.
func checkResolveAddr(t *testing.T) {
	for _, c := range []struct{ spec, bind, want string }{
		{"192.0.2.7", "0.0.0.0", "192.0.2.7"},
		{"ib0", "0.0.0.0", "10.8.0.2"},
		{"ib0", "::", "10.8.0.2"},
		{"10.0.0.0/8", "0.0.0.0", "10.8.0.2"},
		{"fd01::/64", "::", "fd01::2"},
		{"fd01::/64", "0.0.0.0", ""},
		{"ib1", "0.0.0.0", ""},
		{"10.9.0.0/16", "0.0.0.0", ""},
		{"absent", "0.0.0.0", ""},
	} {
		got, err := ResolveAddr(c.spec, netip.MustParseAddr(c.bind))
		if (err != nil) != (c.want == "") || (err == nil && got.String() != c.want) {
			t.Errorf("%+v: got %v, %v", c, got, err)
		}
	}
	_, err := ResolveAddr("fd01::/64", netip.IPv4Unspecified())
	if err == nil || !strings.Contains(err.Error(), "--bind") {
		t.Errorf("an IPv6 network with an IPv4 port: %v, want advice to change --bind", err)
	}
}
