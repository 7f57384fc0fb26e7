package fuse

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/mounttable"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/prefetch"
)

// openDevice mounts the file system on dir and returns its /dev/fuse descriptor.
func (c *Config) openDevice(dir string) (fd int, err error) {
	if err := CheckMountPoint(dir); err != nil {
		return -1, err
	}
	access := "default_permissions"
	if c.AllowOther {
		access += ",allow_other"
	}
	rootMode := unix.S_IFDIR | c.firstRootMode()
	options := fmt.Sprintf("rootmode=%o,user_id=%d,group_id=%d,%s", rootMode, os.Getuid(), os.Getgid(), access)
	flags := c.mountFlags()
	source := mountSource(c.URI)
	if c.Mounter == nil {
		fd, err = handover.MountFUSE(dir, source, options, flags)
		if errors.Is(err, unix.EPERM) && os.Geteuid() != 0 {
			fd, err = mountUnprivileged(dir, source, access, flags)
			if err != nil {
				err = fmt.Errorf("mount %s: %w", dir, err)
			}
		}
		return fd, err
	}
	dev, err := c.Mounter.Mount(dir, source, options, flags)
	if err != nil {
		return -1, err
	}
	return ownDevice(dev)
}

// firstRootMode returns the permissions that the kernel's root inode has until it keeps a reply; see rootSettleTime.
// fusermount cannot set any.
func (c *Config) firstRootMode() uint32 {
	if c.Directory == nil || os.Geteuid() != 0 {
		return 0
	}
	return uint32(c.DirMode)
}

// HasMountSetattr reports whether the kernel has mount_setattr(2), which came with Linux 5.12.
func HasMountSetattr() bool { return unix.MountSetattr(-1, "", 0, new(unix.MountAttr)) != unix.ENOSYS }

// mountFlags returns the flags for mount(2).
func (c *Config) mountFlags() uintptr {
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV)
	if !c.Writable {
		flags |= unix.MS_RDONLY
	}
	return flags
}

// ownDevice closes dev and returns a non-blocking duplicate that the Go runtime does not poll.
func ownDevice(dev *os.File) (fd int, err error) {
	raw, err := dev.SyscallConn()
	if err == nil {
		controlErr := raw.Control(func(old uintptr) {
			fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0)
			if err == nil {
				err = unix.SetNonblock(fd, true)
			}
		})
		err = errors.Join(err, controlErr, dev.Close())
	}
	if err != nil {
		return -1, fmt.Errorf("duplicate /dev/fuse: %w", err)
	}
	return fd, nil
}

// CheckMountPoint returns an error if dir cannot be used as a mount point. It accepts a dir on which another file
// system, such as a container's volume, is already mounted, but only if dir is empty.
func CheckMountPoint(dir string) error {
	if _, err := Resolve(dir); err != nil {
		return fmt.Errorf("mount %s: %w", dir, err)
	}
	switch m, mounted, err := FindMount(dir); {
	case err != nil:
		return fmt.Errorf("mount %s: %w", dir, err)
	case m.Ours():
		return fmt.Errorf("mount %s: %s is mounted there already", dir, m.URI())
	case m.isPlaceholder():
		return nil
	case m.Type == "autofs": // the node would block on the automount that it is meant to complete
		return fmt.Errorf("mount %s: automount points are not supported: use a regular mount", dir)
	case mounted && !isEmptyDir(dir):
		return fmt.Errorf("mount %s: busy: a non-empty %s file system is mounted there: choose another directory", dir,
			m.Type)
	}
	info, err := os.Stat(dir)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("mount %s: no such directory: create it first", dir)
	case err != nil:
		return fmt.Errorf("mount %s: %w", dir, err)
	case !info.IsDir():
		return fmt.Errorf("mount %s: not a directory", dir)
	}
	return nil
}

// isEmptyDir reports whether dir is readable and contains at most lost+found.
func isEmptyDir(dir string) bool {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	names, err := f.Readdirnames(2)
	return errors.Is(err, io.EOF) || slices.Equal(names, []string{"lost+found"})
}

// A MountEntry is an entry of the mount table.
type MountEntry struct {
	Dir    string
	Device string // "major:minor"
	Type   string
	Source string
	// User is the unprivileged user, if any, who can change the path to the mount point. The caller must set it before
	// calling Unmount.
	User *User

	options string // of the file system, separated by commas
}

// MountedBy reports whether m is a Shardwell mount that belongs to the user uid.
func (m MountEntry) MountedBy(uid uint32) bool {
	return m.Ours() && slices.Contains(strings.Split(m.options, ","), fmt.Sprint("user_id=", uid))
}

// Owner returns the decimal IDs of the user and the group that a process needs in order to access m if it is
// [MountEntry.Private]. They are empty unless m is a FUSE mount.
func (m MountEntry) Owner() (uid, gid string) {
	for option := range strings.SplitSeq(m.options, ",") {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "user_id":
			uid = value
		case "group_id":
			gid = value
		}
	}
	return uid, gid
}

// Private reports whether m is a Shardwell mount that only its own user can access.
func (m MountEntry) Private() bool {
	return m.Ours() && !slices.Contains(strings.Split(m.options, ","), "allow_other")
}

// FindMount returns the topmost mount on dir, or false if there is none. It does not access the mount, which may be
// unresponsive. It returns the errors of [Mounts]. After an error, it is unknown whether dir is a mount point.
func FindMount(dir string) (MountEntry, bool, error) { return MountOn(Canonical(dir)) }

// MountOn returns the topmost mount on dir, which must be a result of [Canonical]. Unlike [FindMount], it resolves no
// symbolic links, because another user may have added one to the path in the meantime. It returns the errors of
// [Mounts].
func MountOn(dir string) (MountEntry, bool, error) {
	all, err := Mounts()
	if err != nil {
		return MountEntry{}, false, err
	}
	for _, a := range slices.Backward(all) {
		if a.Dir == dir {
			return a, true, nil
		}
	}
	return MountEntry{}, false, nil
}

// Mounts returns this process's mount table in mount order. See [mounttable.Read] for its bounds and errors.
func Mounts() ([]MountEntry, error) {
	infos, err := mounttable.Read(mounttable.Self)
	if err != nil {
		return nil, err
	}
	all := make([]MountEntry, len(infos))
	for i, m := range infos {
		all[i] = MountEntry{
			Dir:    m.Mountpoint,
			Device: fmt.Sprintf("%d:%d", m.Major, m.Minor),
			Type:   m.FSType,
			Source: m.Source,

			options: m.VFSOptions,
		}
	}
	return all, nil
}

// connectionDevice returns the "major:minor" device of a /dev/fuse descriptor, or "" on kernels
// that do not report it.
func connectionDevice(dev int) string {
	text, err := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", dev))
	if err != nil {
		return ""
	}
	for line := range strings.Lines(string(text)) {
		if minor, ok := strings.CutPrefix(line, "fuse_connection:"); ok {
			return "0:" + strings.TrimSpace(minor)
		}
	}
	return ""
}

// SetPrefetch sets the kernel readahead, and the prefetch mode of the files that are opened later.
func (s *Session) SetPrefetch(mode prefetch.Mode) {
	s.reads.handles.prefetch.SetMode(mode)
	s.readahead.set(mode.KernelReadahead("", false))
}

// IsDisconnected reports whether a call has failed because the mount's server has ended. The kernel gives ECONNABORTED
// to the calls that were waiting at that moment, and ENOTCONN to later ones.
func IsDisconnected(err error) bool {
	return errors.Is(err, unix.ENOTCONN) || errors.Is(err, unix.ECONNABORTED)
}

// statfsTimeout is how long Connected waits. A running server replies immediately.
const statfsTimeout = 2 * time.Second

// Connected reports whether the mount on dir is alive: either a server is serving it, or a keeper is holding it open.
// It uses statfs, which the kernel never caches.
func Connected(dir string) bool {
	result := make(chan error, 1)
	go func() {
		var st unix.Statfs_t
		result <- unix.Statfs(dir, &st)
	}()
	select {
	case err := <-result:
		return !IsDisconnected(err)
	case <-time.After(statfsTimeout):
		return true
	}
}

// UnmountDir unmounts the topmost mount on dir, which must be a result of [Canonical]. It fails if that is not a
// Shardwell mount. A busy mount is an error unless lazy is set. With lazy, a busy mount is detached and remains usable
// through open files.
func UnmountDir(dir string, lazy bool) error { return unmountDir(dir, lazy, nil) }

func unmountDir(dir string, lazy bool, user *User) error {
	m, _, err := MountOn(dir)
	if err != nil {
		return fmt.Errorf("unmount %s: %w", dir, err)
	}
	m.User = user
	if !m.Ours() { // never unmount the file system underneath
		return fmt.Errorf("unmount %s: not a Shardwell mount", dir)
	}
	return m.Unmount(lazy)
}

// Unmount unmounts m. Unlike [UnmountDir], it does not check that m is a Shardwell mount, so the caller must. It fails
// if nothing is mounted on m.Dir, or if the mount is busy and lazy is not set. These two errors wrap no errno.
func (m MountEntry) Unmount(lazy bool) error {
	dir := m.Dir
	err := m.unmount(0)
	if errors.Is(err, unix.EBUSY) && lazy {
		err = m.unmount(unix.MNT_DETACH)
	}
	switch {
	case errors.Is(err, unix.EBUSY):
		return fmt.Errorf("unmount %s: busy: stop the processes that use it first", dir)
	case errors.Is(err, unix.EINVAL):
		return fmt.Errorf("unmount %s: nothing is mounted there", dir)
	case err != nil:
		return fmt.Errorf("unmount %s: %w", dir, err)
	}
	return nil
}
