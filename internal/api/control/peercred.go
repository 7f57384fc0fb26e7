package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// peerCredentials is a gRPC transport that identifies clients with SO_PEERCRED and counts open
// connections. It does not encrypt.
type peerCredentials struct{ open *connections }

// connections counts the clients of a server.
type connections struct {
	mu       sync.Mutex
	count    int
	refusing bool // see Server.RefuseIfIdle; count is then 0
}

// add changes the count. It returns ErrNoNode if the server refuses connections.
func (c *connections) add(n int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.refusing {
		return ErrNoNode
	}
	c.count += n
	return nil
}

// callerInfo is the result of the handshake.
type callerInfo struct {
	credentials.CommonAuthInfo
	caller auth.Caller
	groups []int // supplementary
}

func (callerInfo) AuthType() string { return "peercred" }

func (p peerCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	info, err := identify(conn)
	if err == nil {
		err = p.open.add(1)
	}
	if err != nil {
		_ = conn.Close()
		return nil, nil, err
	}
	return countedConn{conn, sync.OnceFunc(func() { _ = p.open.add(-1) })}, info, nil
}

// A countedConn calls closed on Close.
type countedConn struct {
	net.Conn
	closed func()
}

func (c countedConn) Close() error {
	defer c.closed()
	return c.Conn.Close()
}

func (peerCredentials) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("control: peer credentials are server-only")
}

func (peerCredentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "peercred"}
}
func (p peerCredentials) Clone() credentials.TransportCredentials { return p }
func (peerCredentials) OverrideServerName(string) error           { return nil }

// identify returns the credentials that the client had when it opened conn.
func identify(conn net.Conn) (info callerInfo, err error) {
	if user, ok := conn.(*userConn); ok {
		return user.info, nil
	}
	uc, ok := conn.(*net.UnixConn)
	if !ok {
		return info, fmt.Errorf("control: connection of type %T is not a Unix socket", conn)
	}
	raw, err := uc.SyscallConn()
	if err != nil {
		return info, fmt.Errorf("control: get peer credentials: %w", err)
	}
	var cred *unix.Ucred
	var credErr error
	err = raw.Control(func(fd uintptr) {
		cred, credErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		if credErr == nil && Authorize(auth.Caller{UID: cred.Uid}, uint32(os.Geteuid())) != nil {
			info.groups, credErr = peerGroups(fd)
		}
	})
	if err := cmp.Or(err, credErr); err != nil {
		return info, fmt.Errorf("control: get peer credentials: %w", err)
	}
	info.SecurityLevel = credentials.NoSecurity
	info.caller = auth.Caller{UID: cred.Uid, GID: cred.Gid, PID: cred.Pid}
	return info, nil
}

// peerGroups returns the SO_PEERGROUPS option of a socket, for which package unix has no function.
func peerGroups(fd uintptr) ([]int, error) {
	const gidBytes = 4
	gids := make([]uint32, 1)
	for {
		size := uint32(len(gids) * gidBytes)
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_PEERGROUPS,
			uintptr(unsafe.Pointer(&gids[0])), uintptr(unsafe.Pointer(&size)), 0)
		switch errno {
		case 0:
			return protoconv.Slice(gids[:size/gidBytes], func(gid uint32) int { return int(gid) }), nil
		case unix.ERANGE: // the kernel has set the size that it needs
			gids = make([]uint32, size/gidBytes)
		default:
			return nil, errno
		}
	}
}

// callerFrom returns the caller of the RPC in ctx.
func callerFrom(ctx context.Context) (auth.Caller, bool) {
	info, ok := callerInfoFrom(ctx)
	return info.caller, ok
}

func callerInfoFrom(ctx context.Context) (callerInfo, bool) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return callerInfo{}, false
	}
	info, ok := p.AuthInfo.(callerInfo)
	return info, ok
}
