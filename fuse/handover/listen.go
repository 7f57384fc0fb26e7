package handover

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// A Socket is a keeper's listening socket.
type Socket struct {
	f    *os.File
	lock int // flock that guards the socket path
}

// Close stops listening. Established connections stay open. It releases the lock even if closing
// the socket fails.
func (s *Socket) Close() error { return errors.Join(s.f.Close(), unix.Close(s.lock)) }

// Listen creates a socket with mode 0600, and its directory. It replaces a stale socket and fails
// if another keeper is running.
func Listen(socket string) (*Socket, error) {
	f, err := listen(socket)
	if err != nil {
		return nil, fmt.Errorf("socket %s: %w", socket, err)
	}
	return f, nil
}

func listen(socket string) (*Socket, error) {
	if err := os.MkdirAll(filepath.Dir(socket), 0o755); err != nil {
		return nil, err
	}
	lock, err := unix.Open(socket+".lock", unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock: %w", err)
	}
	if err := unix.Flock(lock, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = unix.Close(lock)
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, errors.New("in use by another keeper: stop it or change --socket")
		}
		return nil, fmt.Errorf("lock: %w", err)
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err == nil {
		err = bind(fd, socket)
		if err != nil {
			_ = unix.Close(fd)
		}
	}
	if err != nil {
		_ = unix.Close(lock)
		return nil, err
	}
	return &Socket{fileOf(fd, socket), lock}, nil
}

// bind prepares the socket under a temporary name, so that clients never see it with a wider mode
// or before it listens.
func bind(fd int, socket string) error {
	temp := fmt.Sprintf("%s.%d", socket, os.Getpid())
	_ = os.Remove(temp)
	if err := unix.Bind(fd, &unix.SockaddrUnix{Name: temp}); err != nil {
		return err
	}
	err := os.Chmod(temp, 0o600)
	if err == nil {
		err = unix.Listen(fd, maxConnections)
	}
	if err == nil {
		err = os.Rename(temp, socket)
	}
	if err != nil {
		_ = os.Remove(temp)
	}
	return err
}

// callerAllowed reports whether the client runs as root or as the keeper's user.
func callerAllowed(fd int) bool {
	cred, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	return err == nil && (cred.Uid == 0 || int(cred.Uid) == os.Geteuid())
}
