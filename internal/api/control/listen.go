package control

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/socketfile"
)

// usersSuffix is appended to the control socket's path to name the socket for users. Users get a separate socket
// because anyone who can connect to a socket can fill its listen backlog.
const usersSuffix = ".users"

// Listen creates the control socket with mode 0600, and its directory if necessary. It replaces a stale socket. It
// fails if another process holds the lock file, whose path is socket + ".lock".
func Listen(socket string) (net.Listener, error) {
	l, err := listen(socket, false)
	if err != nil {
		return nil, cannotListen(socket, err)
	}
	return l, nil
}

// ListenShared creates the control socket, as [Listen] does, and a second socket with mode 0666 for [Users.Listener].
// Closing admin closes both. It fails if another process holds the lock file or either socket cannot be created.
func ListenShared(socket string) (admin, users net.Listener, err error) {
	l, err := listen(socket, true)
	if err != nil {
		return nil, nil, cannotListen(socket, err)
	}
	return l, l.users, nil
}

func listen(socket string, shared bool) (*listener, error) {
	if err := os.MkdirAll(filepath.Dir(socket), 0o755); err != nil {
		return nil, unwrapPath(err)
	}
	lock, err := socketfile.Lock(socket + ".lock")
	if errors.Is(err, socketfile.ErrLocked) {
		return nil, ErrInUse
	}
	if err != nil {
		return nil, err
	}
	l := &listener{lock: lock}
	if shared { // first, because a user who finds only the control socket is refused
		l.users, err = ListenUnix(socket+usersSuffix, 0o666)
	} else {
		_ = os.Remove(socket + usersSuffix) // left by a crash
	}
	if err == nil {
		l.Listener, err = ListenUnix(socket, 0o600)
	}
	if err != nil {
		l.release()
		return nil, err
	}
	return l, nil
}

// cannotListen adds the socket path and a remedy to err.
func cannotListen(socket string, err error) error {
	if errors.Is(err, ErrInUse) {
		return fmt.Errorf("control socket %s: %w", socket, err)
	}
	return fmt.Errorf("control socket %s: %w: set --control-socket to a writable location", socket, err)
}

// ListenUnix creates a stream socket with [socketfile.Listen]. Closing it removes its name.
func ListenUnix(path string, mode os.FileMode) (net.Listener, error) {
	f, err := socketfile.Listen(unix.SOCK_STREAM, path, mode)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil, err
	}
	return namedListener{l, sync.OnceFunc(func() { _ = os.Remove(path) })}, nil
}

type namedListener struct {
	net.Listener
	remove func()
}

func (l namedListener) Close() error {
	l.remove()
	return l.Listener.Close()
}

// A listener removes its sockets and lock file on Close.
type listener struct {
	net.Listener
	users net.Listener // nil unless the node is shared
	lock  *os.File
	once  sync.Once
}

func (l *listener) Close() error {
	defer l.once.Do(l.release)
	return l.Listener.Close()
}

func (l *listener) release() {
	if l.users != nil {
		_ = l.users.Close()
	}
	_ = os.Remove(l.lock.Name())
	_ = l.lock.Close()
}

// ErrInUse indicates that another node owns a control socket.
var ErrInUse = errors.New("in use by another node: stop it or choose another --control-socket")

// unwrapPath returns the errno in err, if any, so that messages do not repeat the path.
func unwrapPath(err error) error {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno
	}
	return err
}
