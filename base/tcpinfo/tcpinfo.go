// Package tcpinfo reads the kernel's measurements of a TCP connection. See TCP_INFO in tcp(7).
package tcpinfo

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Of returns the measurements of conn. It returns nil if conn is closed, or does not expose a TCP socket as a
// [syscall.Conn].
func Of(conn net.Conn) (info *unix.TCPInfo) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil
	}
	_ = raw.Control(func(fd uintptr) { // fails if the connection is closed
		got, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil {
			info = got
		}
	})
	return info
}
