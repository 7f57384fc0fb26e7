package machinetest

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"

	"golang.org/x/sys/unix"
)

func tryMount(dir string) error { return mountBriefly(dir, "tmpfs", "") }

func mountBriefly(dir, fileSystem, options string) error {
	if err := unix.Mount("probe", dir, fileSystem, 0, options); err != nil {
		return os.NewSyscallError("mount", err)
	}
	return unix.Unmount(dir, unix.MNT_DETACH)
}

func tryFUSE(dir string) error {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open /dev/fuse: %w", err)
	}
	defer unix.Close(fd)
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=%d,group_id=%d", fd, os.Getuid(), os.Getgid())
	return mountBriefly(dir, "fuse", options)
}

func tryUserFUSE(dir string) error {
	if err := tryFUSE(dir); !errors.Is(err, unix.EPERM) {
		return err
	}
	// fusermount3 sends the device over a socket. Closing the socket closes the device, so nothing waits for a server.
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	remote := os.NewFile(uintptr(pair[1]), "fusermount socket")
	mount := exec.Command("fusermount3", dir)
	mount.Env = []string{"_FUSE_COMMFD=3"}
	mount.ExtraFiles = []*os.File{remote}
	err = run(mount)
	_ = remote.Close()
	_ = unix.Close(pair[0])
	if err != nil {
		return fmt.Errorf("mount is not permitted, and %w", err)
	}
	return run(exec.Command("fusermount3", "-u", "-z", dir))
}

func tryReadahead(string) error {
	return os.NewSyscallError("write to /sys/class/bdi", unix.Access("/sys/class/bdi", unix.W_OK))
}

func tryBackingFiles(dir string) error {
	var st unix.Statfs_t
	err := unix.Statfs(dir, &st)
	if st.Type == unix.OVERLAYFS_SUPER_MAGIC {
		return errors.New("the kernel refuses backing files on overlayfs")
	}
	return err
}

func tryLoopDevice(dir string) error {
	image := filepath.Join(dir, "image")
	if err := run(exec.Command("mkfs.ext4", "-q", "-F", image, "1M")); err != nil {
		return err
	}
	if err := run(exec.Command("mount", "-o", "loop", image, dir)); err != nil {
		return err
	}
	return unix.Unmount(dir, unix.MNT_DETACH)
}

func tryOtherUsers(dir string) error {
	const other = 61001 // as high as the tests' IDs, since a user namespace may map only a few
	if err := os.Chown(dir, other, other); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "file"), nil, 0o600); err != nil {
		return err
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = unix.Setfsuid(other) // never fails, but the call that restores the ID returns the previous one
	if uid, _ := unix.SetfsuidRetUid(os.Geteuid()); uid != other {
		return os.NewSyscallError("setfsuid", unix.EPERM)
	}
	return nil
}

func tryNetworkNamespace(string) error {
	cmd := exec.Command("ip", "link", "set", "lo", "up")
	cmd.SysProcAttr = &unix.SysProcAttr{Cloneflags: unix.CLONE_NEWNET}
	return run(cmd)
}

func run(cmd *exec.Cmd) error {
	out, err := cmd.CombinedOutput()
	if err != nil && len(out) > 0 {
		return errors.New(string(bytes.TrimSpace(out)))
	}
	return err
}
