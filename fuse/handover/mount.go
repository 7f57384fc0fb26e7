package handover

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// MountFUSE mounts a fuse.shardwell file system on dir and returns its non-blocking /dev/fuse
// descriptor. Access to the mount blocks until the descriptor is served. Errors wrap the errno,
// which is EPERM or EACCES without the privilege to mount.
func MountFUSE(dir, source, options string, flags uintptr) (fd int, err error) {
	fd, err = unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		if errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) {
			return -1, fmt.Errorf("mount %s: open /dev/fuse: %w: mounting needs root (CAP_SYS_ADMIN)", dir, err)
		}
		return -1, fmt.Errorf("mount %s: open /dev/fuse: %w: load the fuse module or add the device to the container",
			dir, err)
	}
	if err := unix.Mount(source, dir, "fuse.shardwell", flags, fmt.Sprintf("fd=%d,%s", fd, options)); err != nil {
		_ = unix.Close(fd)
		if errors.Is(err, unix.EPERM) {
			return -1, fmt.Errorf("mount %s: %w: mounting needs root (CAP_SYS_ADMIN)", dir, err)
		}
		return -1, fmt.Errorf("mount %s: %w", dir, err)
	}
	return fd, nil
}

func fileOf(fd int, name string) *os.File { return os.NewFile(uintptr(fd), name) }
