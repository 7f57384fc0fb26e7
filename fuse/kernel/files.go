package kernel

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// WithoutFiles runs f on a thread with a private, almost empty descriptor table. Use it to access a mount that this
// process serves. A thread that is waiting for a FUSE reply survives SIGKILL. If that thread kept /dev/fuse or the
// keeper socket open, the mount would hang forever. The calling goroutine must exit afterwards so that the runtime
// discards the thread. WithoutFiles returns the error of f, or fails without calling f if it cannot unshare the table.
func WithoutFiles(f func() error) error {
	runtime.LockOSThread() // never unlocked
	if unix.Gettid() == unix.Getpid() {
		defer runtime.UnlockOSThread()
		done := make(chan error)
		go func() { done <- WithoutFiles(f) }() // the main thread cannot be discarded
		return <-done
	}
	keep, err := runtimeFiles()
	if err != nil {
		return fmt.Errorf("unshare descriptor table: %w", err)
	}
	first := uint(firstOwnFile)
	for _, fd := range append(keep, math.MaxUint32) {
		if first < fd {
			if err := unix.CloseRange(first, fd-1, unix.CLOSE_RANGE_UNSHARE); err != nil {
				return fmt.Errorf("unshare descriptor table: %w", err)
			}
		}
		first = fd + 1
	}
	return f()
}

// runtimeFiles returns the epoll and eventfd descriptors, which the Go scheduler needs on every
// thread.
func runtimeFiles() (fds []uint, err error) {
	const dir = "/proc/self/fd"
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		fd, err := strconv.ParseUint(e.Name(), 10, 31)
		if err != nil || fd < firstOwnFile {
			continue
		}
		switch to, _ := os.Readlink(filepath.Join(dir, e.Name())); to {
		case "anon_inode:[eventpoll]", "anon_inode:[eventfd]":
			fds = append(fds, uint(fd))
		}
	}
	slices.Sort(fds)
	return fds, nil
}

// firstOwnFile is the first descriptor after standard error.
const firstOwnFile = 3
