package handover

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// MountFUSE mounts a fuse.shardwell file system on dir and returns its non-blocking /dev/fuse descriptor. Access to the
// mount blocks until the descriptor is served. Errors wrap the errno, which is EPERM or EACCES if the process may not
// mount. MountFUSE refuses a path that contains a symbolic link, because a user may have added the link after the path
// was resolved.
func MountFUSE(dir, source, options string, flags uintptr) (fd int, err error) {
	point, err := OpenWithoutLinks(dir)
	if err != nil {
		return -1, fmt.Errorf("mount %s: %w", dir, err)
	}
	defer unix.Close(point)
	return MountFUSEAt(point, dir, source, options, flags)
}

// MountFUSEAt is like [MountFUSE], but mounts on the directory descriptor point. dir is used only in error messages.
func MountFUSEAt(point int, dir, source, options string, flags uintptr) (fd int, err error) {
	fd, err = unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		if errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) {
			return -1, fmt.Errorf("mount %s: open /dev/fuse: %w: mounting needs root (CAP_SYS_ADMIN)", dir, err)
		}
		return -1, fmt.Errorf("mount %s: open /dev/fuse: %w: load the fuse module or add the device to the container",
			dir, err)
	}
	options = fmt.Sprintf("fd=%d,%s", fd, options)
	if err := unix.Mount(source, DescriptorPath(point), "fuse.shardwell", flags, options); err != nil {
		_ = unix.Close(fd)
		if errors.Is(err, unix.EPERM) {
			return -1, fmt.Errorf("mount %s: %w: mounting needs root (CAP_SYS_ADMIN)", dir, err)
		}
		return -1, fmt.Errorf("mount %s: %w", dir, err)
	}
	return fd, nil
}

// OpenWithoutLinks returns an O_PATH descriptor of dir, a clean absolute path. It returns ENOTDIR if any element is a
// symbolic link. It opens one element at a time, because Linux has no flag for this before 5.6.
func OpenWithoutLinks(dir string) (int, error) {
	const flags = unix.O_PATH | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC
	fd, err := unix.Open("/", flags, 0)
	for name := range strings.FieldsFuncSeq(dir, func(r rune) bool { return r == '/' }) {
		if err != nil {
			break
		}
		parent := fd
		fd, err = unix.Openat(parent, name, flags, 0)
		_ = unix.Close(parent)
	}
	return fd, err
}

// DescriptorPath returns a path in /proc that refers to the open file fd, even if the file has been moved.
func DescriptorPath(fd int) string { return fmt.Sprint("/proc/thread-self/fd/", fd) }

func fileOf(fd int, name string) *os.File { return os.NewFile(uintptr(fd), name) }
