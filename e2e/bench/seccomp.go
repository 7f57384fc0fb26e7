package main

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// withoutCommand is the first argument of a child process that calls runWithout.
const withoutCommand = "without"

// without returns a command prefix that makes a system call fail with ENOSYS.
func without(call int) ([]string, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return []string{self, withoutCommand, strconv.Itoa(call)}, nil
}

// runWithout installs a seccomp filter that fails a system call with ENOSYS, then execs args. It
// requires root and returns only on error.
func runWithout(call string, args []string) error {
	number, err := strconv.ParseUint(call, 10, 31)
	if err != nil {
		return fmt.Errorf("%s: %w", withoutCommand, err)
	}
	path, err := exec.LookPath(args[0])
	if err != nil {
		return fmt.Errorf("%s: %w", withoutCommand, err)
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 0}, // seccomp_data.nr
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: uint32(number), Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	runtime.LockOSThread() // the filter is per thread and survives exec
	_, _, failed := unix.Syscall(unix.SYS_PRCTL, unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&program)))
	if err = failed; failed == 0 {
		err = syscall.Exec(path, args, os.Environ())
	}
	return fmt.Errorf("%s system call %d: %s: %w", withoutCommand, number, path, err)
}
