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
	lock, err := lockFile(socket + ".lock")
	if err != nil {
		return nil, err
	}
	l := &listener{socket: socket, lock: lock}
	temp := fmt.Sprintf("%s.%d", socket, os.Getpid())
	if shared { // first, because a user who finds only the control socket is refused
		l.users, err = bind(temp, socket+usersSuffix, 0o666)
	} else {
		_ = os.Remove(socket + usersSuffix) // left by a crash
	}
	if err == nil {
		l.UnixListener, err = bind(temp, socket, 0o600)
	}
	if err != nil {
		l.closeUsers()
		unlock(lock)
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

// bind creates a socket under the name temp and renames it after setting its mode.
func bind(temp, socket string, mode os.FileMode) (*net.UnixListener, error) {
	_ = os.Remove(temp)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: temp, Net: "unix"})
	if err != nil {
		return nil, unwrapPath(err)
	}
	l.SetUnlinkOnClose(false) // the socket is renamed below
	err = os.Chmod(temp, mode)
	if err == nil {
		err = os.Rename(temp, socket)
	}
	if err != nil {
		_ = l.Close()
		_ = os.Remove(temp)
		return nil, unwrapPath(err)
	}
	return l, nil
}

// A listener removes its sockets and lock file on Close.
type listener struct {
	*net.UnixListener
	users  *net.UnixListener // nil unless the node is shared
	socket string
	lock   *os.File
	once   sync.Once
}

func (l *listener) Close() error {
	err := l.UnixListener.Close()
	l.once.Do(func() {
		_ = os.Remove(l.socket)
		l.closeUsers()
		unlock(l.lock)
	})
	return err
}

func (l *listener) closeUsers() {
	if l.users != nil {
		_ = l.users.Close()
		_ = os.Remove(l.socket + usersSuffix)
	}
}

// ErrInUse indicates that another node owns a control socket.
var ErrInUse = errors.New("in use by another node: stop it or choose another --control-socket")

// lockFile creates and exclusively locks path.
func lockFile(path string) (*os.File, error) {
	for {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
		if err != nil {
			return nil, unwrapPath(err)
		}
		if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
			_ = f.Close()
			if errors.Is(err, unix.EWOULDBLOCK) {
				return nil, ErrInUse
			}
			return nil, fmt.Errorf("lock: %w", err)
		}
		if sameFile(f, path) {
			return f, nil
		}
		_ = f.Close() // the previous holder removed the file after we opened it
	}
}

func sameFile(f *os.File, path string) bool {
	a, errA := f.Stat()
	b, errB := os.Stat(path)
	return errA == nil && errB == nil && os.SameFile(a, b)
}

// unlock removes the lock file before releasing the lock.
func unlock(f *os.File) {
	_ = os.Remove(f.Name())
	_ = f.Close()
}

// unwrapPath returns the errno in err, if any, so that messages do not repeat the path.
func unwrapPath(err error) error {
	var errno syscall.Errno
	if errors.As(err, &errno) {
		return errno
	}
	return err
}
