package handover

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// DeviceOf returns the "major:minor" device of the file system mounted on dir. It does not call
// into the file system, which may be unresponsive.
func DeviceOf(dir string) (string, error) {
	var st unix.Statx_t
	flags := unix.AT_SYMLINK_NOFOLLOW | unix.AT_NO_AUTOMOUNT | unix.AT_STATX_DONT_SYNC
	if err := unix.Statx(unix.AT_FDCWD, dir, flags, 0, &st); err != nil {
		return "", fmt.Errorf("device of %s: %w", dir, err)
	}
	return fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor), nil
}

// ended reports whether the mount of the /dev/fuse descriptor dev was unmounted or aborted.
func ended(dev int) bool {
	fds := []unix.PollFd{{Fd: int32(dev), Events: 0}}
	n, err := unix.Poll(fds, 0)
	return n == 1 && err == nil && fds[0].Revents&(unix.POLLERR|unix.POLLHUP|unix.POLLNVAL) != 0
}

// abort aborts a FUSE connection even if a hung server still has it open. The mount must not have
// ended, because the kernel reuses device numbers.
func abort(device string) error {
	_, minor, ok := strings.Cut(device, ":")
	if !ok {
		return fmt.Errorf("abort: invalid device %q", device)
	}
	name := minor + "/abort"
	err := os.WriteFile("/sys/fs/fuse/connections/"+name, []byte("1"), 0)
	if err == nil {
		return nil
	}
	if private := abortPrivately(name); private != nil {
		return fmt.Errorf("abort %s: %w", device, errors.Join(err, private))
	}
	return nil
}

// abortPrivately writes the abort file through a detached fusectl mount.
func abortPrivately(name string) error {
	fs, err := unix.Fsopen("fusectl", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return fmt.Errorf("fusectl: %w", err)
	}
	defer unix.Close(fs)
	if err := unix.FsconfigCreate(fs); err != nil {
		return fmt.Errorf("fusectl: %w", err)
	}
	root, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("mount fusectl: %w", err)
	}
	defer unix.Close(root)
	fd, err := unix.Openat(root, name, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("fusectl: open %s: %w", name, err)
	}
	defer unix.Close(fd)
	_, err = unix.Write(fd, []byte("1"))
	return err
}
