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

// Listen creates the control socket with mode 0600, and its directory if necessary. It replaces a
// stale socket, and fails if another process holds the adjacent lock file.
func Listen(socket string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(socket), 0o755); err != nil {
		return nil, cannotListen(socket, unwrapPath(err))
	}
	lock, err := lockFile(socket + ".lock")
	if err != nil {
		return nil, cannotListen(socket, err)
	}
	l, err := bind(socket)
	if err != nil {
		unlock(lock)
		return nil, cannotListen(socket, err)
	}
	return &listener{UnixListener: l, socket: socket, lock: lock}, nil
}

// cannotListen adds the socket path and a remedy to err.
func cannotListen(socket string, err error) error {
	if errors.Is(err, ErrInUse) {
		return fmt.Errorf("control socket %s: %w", socket, err)
	}
	return fmt.Errorf("control socket %s: %w: set --control-socket to a writable location", socket, err)
}

// bind creates the socket under a temporary name and renames it after restricting its mode.
func bind(socket string) (*net.UnixListener, error) {
	temp := fmt.Sprintf("%s.%d", socket, os.Getpid())
	_ = os.Remove(temp)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: temp, Net: "unix"})
	if err != nil {
		return nil, unwrapPath(err)
	}
	l.SetUnlinkOnClose(false) // the socket is renamed below
	err = os.Chmod(temp, 0o600)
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

// A listener removes its socket and lock file on Close.
type listener struct {
	*net.UnixListener
	socket string
	lock   *os.File
	once   sync.Once
}

func (l *listener) Close() error {
	err := l.UnixListener.Close()
	l.once.Do(func() {
		_ = os.Remove(l.socket)
		unlock(l.lock)
	})
	return err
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
