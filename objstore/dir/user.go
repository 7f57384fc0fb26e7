package dir

import (
	"errors"
	"fmt"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

var errCannotActAsUser = fmt.Errorf("%w: only a daemon that runs as root can check what another user may do",
	objstore.ErrPermission)

// credentials are what decides the file accesses of one thread.
type credentials struct {
	objstore.User
	capabilities [2]unix.CapUserData
}

// asUser calls f on a thread that has the IDs of u and no effective capabilities.
func asUser(u objstore.User, f func() error) error {
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		own, err := threadCredentials()
		if err != nil {
			result <- err
			return
		}
		other := credentials{u, own.capabilities}
		other.capabilities[0].Effective = 0
		other.capabilities[1].Effective = 0
		if err := setGroups(u.Groups); err != nil { // nothing has changed
			runtime.UnlockOSThread()
			result <- errCannotActAsUser
			return
		}
		err = errCannotActAsUser
		if other.setIDs() && other.setCapabilities() {
			err = f()
		}
		// Setting a user ID changes the capabilities too. A thread that stays locked ends with its goroutine.
		if own.setCapabilities() && own.setIDs() && own.setCapabilities() && setGroups(own.Groups) == nil {
			runtime.UnlockOSThread()
		}
		result <- err
	}()
	return <-result
}

func threadCredentials() (c credentials, _ error) {
	groups, err := unix.Getgroups()
	for _, group := range groups {
		c.Groups = append(c.Groups, uint32(group))
	}
	c.UID = uint32(unix.Geteuid())
	c.GID = uint32(unix.Getegid())
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	return c, errors.Join(err, unix.Capget(&header, &c.capabilities[0]))
}

// setGroups affects only this thread, unlike the function of package syscall.
func setGroups(groups []uint32) error {
	_, _, errno := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(groups)),
		uintptr(unsafe.Pointer(unsafe.SliceData(groups))), 0)
	if errno != 0 {
		return errno
	}
	return nil
}

// setIDs reports whether it has set the file system IDs of this thread. The calls return the previous ID and no error,
// so only a repetition shows their effect.
func (c credentials) setIDs() bool {
	_ = unix.Setfsgid(int(c.GID))
	_ = unix.Setfsuid(int(c.UID))
	gid, _ := unix.SetfsgidRetGid(int(c.GID))
	uid, _ := unix.SetfsuidRetUid(int(c.UID))
	return uint32(uid) == c.UID && uint32(gid) == c.GID
}

func (c credentials) setCapabilities() bool {
	return unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &c.capabilities[0]) == nil
}
