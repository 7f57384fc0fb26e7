package kernel

import (
	"os"
	"syscall"
	"unsafe"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// IoctlWrite holds the direction bits of _IOW. They depend on the architecture, so they are taken from a known ioctl.
const IoctlWrite = unix.FS_IOC_SETFLAGS & (7 << 29)

// Ioctls on /dev/fuse, from linux/fuse.h.
const (
	iocBackingOpen  = IoctlWrite | 16<<16 | 229<<8 | 1
	iocBackingClose = IoctlWrite | 4<<16 | 229<<8 | 2
)

// maxLeakedBacking limits the IDs that CloseLeakedBacking probes in each direction.
const maxLeakedBacking = 64

// OpenBacking registers file for passthrough and returns its positive backing ID. On failure it returns the ioctl's
// errno. If that is EPERM, EOPNOTSUPP or ENOTTY, it also turns passthrough off for the connection.
func (c *Conn) OpenBacking(file *os.File) (int32, error) {
	raw, err := file.SyscallConn()
	if err != nil {
		return 0, err
	}
	var id uintptr
	errno := syscall.EBADF
	_ = raw.Control(func(fd uintptr) { // on failure errno remains EBADF
		m := gofuse.BackingMap{Fd: int32(fd)}
		id, _, errno = syscall.Syscall(syscall.SYS_IOCTL, uintptr(c.dev), iocBackingOpen, uintptr(unsafe.Pointer(&m)))
	})
	switch errno {
	case 0:
		return int32(id), nil
	case syscall.EPERM, syscall.EOPNOTSUPP, syscall.ENOTTY:
		c.Features.Passthrough.Store(false)
	}
	return 0, errno
}

// CloseBacking unregisters a backing ID. It returns the ioctl's errno.
func (c *Conn) CloseBacking(id int32) error {
	_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(c.dev), iocBackingClose, uintptr(unsafe.Pointer(&id)))
	if errno != 0 {
		return errno
	}
	return nil
}

// CloseLeakedBacking unregisters the passthrough backing IDs that a killed server leaked. used holds the IDs that are
// still needed. The kernel allocates IDs in order, so a leaked ID lies between the last recorded ID and the next free
// ID. probe is a file that CloseLeakedBacking registers briefly to learn the next free ID.
func (c *Conn) CloseLeakedBacking(used map[int32]bool, probe *os.File) {
	if !c.Features.Passthrough.Load() {
		return
	}
	state := c.cfg.State
	closeUnused := func(id int32) {
		if id > 0 && !used[id] && c.CloseBacking(id) == nil {
			c.cfg.Logger.Info("released a leaked passthrough file", "id", id)
		}
	}
	closeUnused(state.BackingClosing())
	defer state.ClosingBacking(0)
	next, err := c.OpenBacking(probe)
	if err != nil {
		return
	}
	_ = c.CloseBacking(next) // cannot fail for a new ID
	last := state.LastBacking()
	for i := int32(1); i <= maxLeakedBacking && (next <= last || next-i >= last); i++ {
		closeUnused(next - i)
	}
	if next <= last { // the IDs wrapped around
		for i := range int32(maxLeakedBacking) {
			closeUnused(last + i)
		}
	}
	state.BackingOpened(next)
}
