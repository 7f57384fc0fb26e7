package fuse

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"
)

// Fusermount returns the path of fusermount3(1), the setuid helper that mounts and unmounts for
// processes without CAP_SYS_ADMIN. If it is not installed, the error names the package to install.
func Fusermount() (string, error) {
	// mount(8) runs its helpers without PATH.
	for _, name := range []string{"fusermount3", "/bin/fusermount3", "fusermount"} {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", errors.New("fusermount3 not found: install the fuse3 package, or run as root")
}

// runFusermount runs the helper. If socket is not nil, the helper sends the device over it.
func runFusermount(socket *os.File, args ...string) error {
	path, err := Fusermount()
	if err != nil {
		return err
	}
	cmd := exec.Command(path, args...)
	cmd.Env = []string{"LC_ALL=C", "_FUSE_COMMFD=3"}
	cmd.ExtraFiles = []*os.File{socket}
	out, err := cmd.CombinedOutput()
	switch {
	case err == nil:
		return nil
	case bytes.Contains(out, []byte("busy\n")):
		return unix.EBUSY
	case len(out) > 0:
		return errors.New(string(bytes.TrimSpace(out)))
	}
	return fmt.Errorf("%s: %w", path, err)
}

// mountUnprivileged mounts through fusermount3 and returns the non-blocking /dev/fuse descriptor.
func mountUnprivileged(dir, source, options string, flags uintptr) (int, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(pair[0])
	remote := os.NewFile(uintptr(pair[1]), "fusermount socket")
	defer remote.Close()
	if flags&unix.MS_RDONLY != 0 {
		options += ",ro"
	}
	// Escaping keeps a comma in the URI from starting another option.
	options += ",nosuid,nodev,subtype=shardwell,fsname=" + strings.NewReplacer(`\`, `\\`, `,`, `\,`).Replace(source)
	if err := runFusermount(remote, "-o", options, "--", dir); err != nil {
		return -1, err
	}
	fd, err := receiveDevice(pair[0])
	if err != nil {
		return -1, errors.Join(err, UnmountDir(dir, true))
	}
	return fd, nil
}

func receiveDevice(socket int) (int, error) {
	oob := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := unix.Recvmsg(socket, make([]byte, 1), oob, unix.MSG_CMSG_CLOEXEC|unix.MSG_DONTWAIT)
	if err != nil {
		return -1, fmt.Errorf("receive /dev/fuse from fusermount3: %w", err)
	}
	if messages, _ := unix.ParseSocketControlMessage(oob[:n]); len(messages) == 1 {
		if fds, _ := unix.ParseUnixRights(&messages[0]); len(fds) == 1 {
			return ownDevice(os.NewFile(uintptr(fds[0]), "/dev/fuse"))
		}
	}
	return -1, errors.New("fusermount3 sent no file descriptor")
}

// unmount is umount2(2) with a fallback for unprivileged processes.
func (m MountEntry) unmount(flags int) error {
	err := m.unmountWithoutLinks(flags)
	if errors.Is(err, unix.EACCES) && m.User != nil { // a file server with root_squash refuses root
		err = m.User.do(func() error { return m.unmountWithoutLinks(flags) })
	}
	switch {
	case !errors.Is(err, unix.EPERM):
		return err
	case flags&unix.MNT_FORCE != 0:
		// fusermount3 cannot force an unmount, but a mount's owner may abort its connection.
		_, minor, _ := strings.Cut(m.Device, ":")
		return os.WriteFile("/sys/fs/fuse/connections/"+minor+"/abort", []byte("1"), 0)
	case flags&unix.MNT_DETACH != 0:
		return runFusermount(nil, "-u", "-z", "--", m.Dir)
	}
	return runFusermount(nil, "-u", "--", m.Dir)
}
