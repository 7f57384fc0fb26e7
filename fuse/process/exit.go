package process

import (
	"fmt"
	"strconv"

	"golang.org/x/sys/unix"
)

// IsLockingAsProcess reports whether a thread is known to be waiting in fcntl for a lock that belongs to its process,
// and not to an open file.
func IsLockingAsProcess(thread uint32) bool {
	fields := systemCallFields(thread)
	if len(fields) < 3 || fields[0] != strconv.Itoa(unix.SYS_FCNTL) {
		return false
	}
	command, err := strconv.ParseUint(fields[2], 0, 64)
	return err == nil && (command == unix.F_SETLK || command == unix.F_SETLKW)
}

// An Exit is the end of all threads of a process. It holds a descriptor.
type Exit struct{ fd int }

// WatchExit returns the Exit of a thread's process, which the caller must close.
func WatchExit(thread uint32) (Exit, error) {
	id, err := ID(thread)
	if err != nil {
		return Exit{}, err
	}
	fd, err := unix.PidfdOpen(int(id), 0)
	if err != nil {
		return Exit{}, fmt.Errorf("watch process %d: %w", id, err)
	}
	return Exit{fd}, nil
}

// HasHappened reports whether the process has ended. It does not block.
func (e Exit) HasHappened() bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(e.fd), Events: unix.POLLIN}}, 0)
	return err == nil && n > 0
}

// Close frees the descriptor.
func (e Exit) Close() { _ = unix.Close(e.fd) }
