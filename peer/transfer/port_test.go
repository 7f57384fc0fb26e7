package transfer

import (
	"net"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// congestionControl returns the algorithm of a socket, after trying to set it unless name is empty.
func congestionControl(t *testing.T, socket syscall.Conn, name string) (current string) {
	t.Helper()
	raw, err := socket.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	_ = raw.Control(func(fd uintptr) {
		if name != "" {
			_ = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, name) // the kernel may lack it
		}
		current, err = unix.GetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION)
	})
	if err != nil {
		t.Fatal(err)
	}
	return current
}

func TestPortReplacesOnlyBBR(t *testing.T) {
	for _, name := range []string{"bbr", "reno", "cubic"} {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		before := congestionControl(t, l, name)
		NewPort(l, Security{}, nil)
		client, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		accepted, err := l.AcceptTCP()
		if err != nil {
			t.Fatal(err)
		}
		defer accepted.Close()
		if got := congestionControl(t, accepted, ""); (got == before) == (before == "bbr") {
			t.Errorf("a port with %s accepted a connection with %s", before, got)
		}
	}
}
