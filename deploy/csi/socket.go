package csi

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/config"
)

// Parameters for waiting until the previous driver exits.
const (
	lockTimeout = 20 * time.Second // covers the shutdown of the previous Pod
	lockPoll    = 100 * time.Millisecond
)

// lockDir creates the driver's state directory and locks it.
func lockDir(ctx context.Context, dir string) (unlock func(), err error) {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return nil, fmt.Errorf("state directory %s: %w", dir, unwrapPath(err))
	}
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("state directory %s: %w", dir, unwrapPath(err))
	}
	timeout := time.After(lockTimeout)
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return func() { _ = f.Close() }, nil
		}
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return nil, errors.Join(fmt.Errorf("state directory %s: lock: %w", dir, err), f.Close())
		}
		select {
		case <-time.After(lockPoll):
		case <-timeout:
			_ = f.Close()
			return nil, fmt.Errorf("state directory %s: locked by another driver: stop it first", dir)
		case <-ctx.Done():
			_ = f.Close()
			return nil, ctx.Err()
		}
	}
}

// listen creates a Unix socket with mode 0600, replacing a stale one.
func listen(path string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return nil, fmt.Errorf("socket %s: %w", path, unwrapPath(err))
	}
	if st, err := os.Lstat(path); err == nil {
		if st.Mode().Type() != os.ModeSocket {
			return nil, fmt.Errorf("socket %s: exists and is not a socket: remove it or change --endpoint", path)
		}
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("socket %s: %w", path, unwrapPath(err))
		}
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("socket %s: %w", path, errors.Unwrap(err))
	}
	if err := os.Chmod(path, 0o600); err != nil {
		_ = l.Close()
		return nil, fmt.Errorf("socket %s: %w", path, unwrapPath(err))
	}
	return l, nil
}

// socketPath parses unix:///PATH or an absolute path.
func socketPath(endpoint string) (string, error) {
	path := endpoint
	if strings.HasPrefix(endpoint, "unix:") {
		path = ""
		if u, err := url.Parse(endpoint); err == nil {
			path = u.Path
		}
	}
	const maxSocketBytes = 107 // size of sun_path
	if !filepath.IsAbs(path) || len(path) > maxSocketBytes {
		return "", &config.Error{
			What:  fmt.Sprintf("%q is not a Unix socket address", endpoint),
			Where: "--endpoint",
			Do:    fmt.Sprintf("use the form unix:///csi/csi.sock, at most %d bytes", maxSocketBytes),
		}
	}
	return path, nil
}
