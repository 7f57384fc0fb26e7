package fuse

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/handover"
)

// A User is an unprivileged user on whose behalf root creates a mount. The user can change the path of the mount point
// at any time. Root therefore opens the path once, with the user's permissions, and then uses only the descriptor.
type User struct {
	UID, GID uint32
	Groups   []int // supplementary
}

// unmountWithoutLinks is umount2(2) for a path without symbolic links. UMOUNT_NOFOLLOW covers only the
// last element, so the owner of a parent directory could otherwise redirect the call to any mount.
func (m MountEntry) unmountWithoutLinks(flags int) error {
	parent, err := handover.OpenWithoutLinks(filepath.Dir(m.Dir))
	if err != nil {
		return err
	}
	defer unix.Close(parent)
	path := handover.DescriptorPath(parent) + "/" + filepath.Base(m.Dir)
	if m.User != nil { // who may have renamed the parent of another mount into place
		device, _ := handover.DeviceOf(path) // old kernels hide it from root
		if device != "" && device != m.Device {
			return unix.EINVAL
		}
	}
	return unix.Unmount(path, unix.UMOUNT_NOFOLLOW|flags)
}

// do runs f on a thread that has the file permissions of u; see setfsuid(2).
func (u *User) do(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so no other goroutine runs on the thread
		err := u.becomeOnThread()
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}

func (u *User) becomeOnThread() error {
	if err := unix.Setgroups(u.Groups); err != nil {
		return fmt.Errorf("act as user %d: %w", u.UID, err)
	}
	// These calls report no errors. They return the previous ID, so a second call shows the outcome.
	_, _ = unix.SetfsgidRetGid(int(u.GID))
	_, _ = unix.SetfsuidRetUid(int(u.UID))
	gid, _ := unix.SetfsgidRetGid(int(u.GID))
	uid, _ := unix.SetfsuidRetUid(int(u.UID))
	if uid != int(u.UID) || gid != int(u.GID) {
		return fmt.Errorf("act as user %d: %w", u.UID, unix.EPERM)
	}
	return nil
}

// CheckReach returns an error unless u has search (execute) permission on all ancestors of dir. dir must be a clean
// absolute path without symbolic links.
func (u *User) CheckReach(dir string) error {
	return u.do(func() error {
		fd, err := handover.OpenWithoutLinks(dir)
		if err != nil {
			return err
		}
		return unix.Close(fd)
	})
}

// CheckMountPoint returns an error unless u may mount on dir, a clean absolute path. The error reveals
// nothing that u could not find out.
func (u *User) CheckMountPoint(dir string) error {
	fd, err := u.openMountPoint(dir)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

func (u *User) openMountPoint(dir string) (fd int, err error) {
	m, mounted, err := MountOn(dir)
	if err != nil {
		return -1, fmt.Errorf("mount %s: %w", dir, err)
	}
	if mounted {
		return -1, fmt.Errorf("mount %s: a %s file system is mounted there: unmount it or choose another directory",
			dir, m.Type)
	}
	err = u.do(func() (err error) {
		fd, err = handover.OpenWithoutLinks(dir)
		if err != nil {
			return fmt.Errorf("the node cannot open it as user %d: %w: use a directory outside the job's "+
				"private mounts, and a path without symbolic links", u.UID, err)
		}
		err = u.checkOwner(fd)
		if err != nil {
			_ = unix.Close(fd)
		}
		return err
	})
	if err != nil {
		return -1, fmt.Errorf("mount %s: %w", dir, err)
	}
	return fd, nil
}

func (u *User) checkOwner(dir int) error {
	var st unix.Stat_t
	var fs unix.Statfs_t
	if err := unix.Fstat(dir, &st); err != nil {
		return err
	}
	if err := unix.Fstatfs(dir, &fs); err != nil {
		return err
	}
	switch {
	case st.Uid != u.UID || st.Mode&unix.S_IWUSR == 0:
		return fmt.Errorf("user %d must own the directory and be allowed to write to it", u.UID)
	case fs.Blocks == 0: // users own directories in /proc and in the cgroup tree, which root's tools rely on
		return errors.New("it is on a virtual file system: choose another directory")
	}
	return nil
}

// mountForUser implements Mount for Config.User. The device never leaves this process: a user who can answer
// requests can have the kernel open the cache files that are registered for passthrough.
func (s *Session) mountForUser(dir string) error {
	user := s.cfg.User
	point, err := user.openMountPoint(dir)
	if err != nil {
		return err
	}
	defer unix.Close(point)
	// Without allow_other, the kernel refuses every process that has other IDs than these.
	options := fmt.Sprintf("rootmode=40000,user_id=%d,group_id=%d,default_permissions", user.UID, user.GID)
	fd, err := handover.MountFUSEAt(point, dir, mountSource(s.cfg.URI), options, s.cfg.mountFlags())
	if err != nil {
		return err
	}
	// The session acts on its device number, so it must not take that of another mount. The kernel
	// reports the present path of the mount point.
	m, _, err := MountOn(dir)
	path, _ := os.Readlink(handover.DescriptorPath(point))
	inPlace := err == nil && path == dir
	isThisMount := inPlace && m.MountedBy(user.UID) && m.Ours() && m.URI() == s.cfg.URI
	if !isThisMount {
		_ = unix.Close(fd)
		_ = unix.Unmount(handover.DescriptorPath(point), unix.MNT_DETACH) // fails if the user has unmounted it
		if err != nil {
			return fmt.Errorf("mount %s: %w", dir, err)
		}
		return fmt.Errorf("mount %s: the directory changed during the mount: try again", dir)
	}
	s.attach(fd, dir, m.Device)
	return nil
}
