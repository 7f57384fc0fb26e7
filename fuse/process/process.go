// Package process inspects the callers of a FUSE file system through /proc.
//
// The kernel sends the same FLUSH request when a program closes a finished file, when it closes a
// duplicate descriptor, and when it is killed. This package tells those cases apart.
package process

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// exitCodeField is the index of exit_code among the fields after the name; see proc_pid_stat(5).
const exitCodeField = 52 - 3

func procPath(id uint32, name string) string { return fmt.Sprintf("/proc/%d/%s", id, name) }

// The inspected process controls the size of its files in /proc.
const (
	maxFileBytes    = 1 << 20 // enough for a status file with 65,536 groups
	descriptorBatch = 256     // names in memory at a time
)

// Read returns up to 1 MiB of the file /proc/thread/name. It fails if the thread has exited, or if too many other reads
// are blocked.
func Read(thread uint32, name string) (string, error) {
	release, err := admit(thread, name)
	if err != nil {
		return "", err
	}
	defer release()
	f, err := os.Open(procPath(thread, name))
	if err != nil {
		return "", err
	}
	defer f.Close()
	var text strings.Builder
	_, err = io.CopyBuffer(&text, io.LimitReader(f, maxFileBytes), make([]byte, 4<<10))
	return text.String(), err
}

// Gone reports whether err means that the thread does not exist.
func Gone(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESRCH) }

// ID returns the process ID of a thread. It does not block, and it is cheap whatever the process does, so it needs no
// [Limiter]. It fails if the thread's files in /proc cannot be read, for example because the thread has exited.
func ID(thread uint32) (uint32, error) {
	dir, err := unix.Open(procPath(thread, "task"), unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(dir)
	buf := make([]byte, 128) // for the dots and the first thread, whose ID is that of the process
	var names []string
	for len(names) == 0 {
		n, err := unix.Getdents(dir, buf)
		if n <= 0 {
			return 0, cmp.Or(err, fs.ErrNotExist)
		}
		_, _, names = unix.ParseDirent(buf[:n], 1, nil)
	}
	id, err := strconv.ParseUint(names[0], 10, 32)
	return uint32(id), err
}

// Threads returns the thread IDs of a process.
func Threads(id uint32) ([]uint32, error) {
	entries, err := os.ReadDir(procPath(id, "task"))
	var threads []uint32
	for _, e := range entries {
		thread, _ := strconv.ParseUint(e.Name(), 10, 32) // every name is a number
		threads = append(threads, uint32(thread))
	}
	return threads, err
}

// CheckAccess returns an error unless this process may inspect a running thread. Without that
// permission, the kernel reports every exit code as zero.
func CheckAccess(thread uint32) error {
	_, err := os.Readlink(procPath(thread, "exe"))
	return err
}

// WriteDescriptors returns a thread's writable descriptors of the file with the given "major:minor"
// device and inode number. It causes no FUSE request. It fails if the thread's files in /proc
// cannot be read, as after its exit.
func WriteDescriptors(thread uint32, device string, inode uint64) (descriptors []int, err error) {
	return descriptorsOf(thread, device, inode, unix.S_IWUSR)
}

// HasOpen reports whether [WriteDescriptors] would find a descriptor if it also counted those for reading.
func HasOpen(thread uint32, device string, inode uint64) bool {
	descriptors, _ := descriptorsOf(thread, device, inode, unix.S_IRUSR|unix.S_IWUSR) // an error gives fewer
	return len(descriptors) > 0
}

// descriptorsOf returns the descriptors of a file that allow any of the given access.
func descriptorsOf(thread uint32, device string, inode uint64, access uint32) (descriptors []int, err error) {
	release, err := admit(thread, "fd")
	if err != nil {
		return nil, err
	}
	defer release()
	dir, err := os.Open(procPath(thread, "fd"))
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	for {
		names, err := dir.Readdirnames(descriptorBatch)
		if errors.Is(err, io.EOF) {
			return descriptors, nil
		}
		descriptors = append(descriptors, descriptorsAmong(int(dir.Fd()), names, device, inode, access)...)
		if err != nil {
			return descriptors, err
		}
	}
}

// descriptorsAmong implements descriptorsOf for some names of the open directory fd.
func descriptorsAmong(fd int, names []string, device string, inode uint64, access uint32) (descriptors []int) {
	for _, name := range names {
		var link unix.Stat_t // its permissions reflect the access mode
		var file unix.Statx_t
		allows := unix.Fstatat(fd, name, &link, unix.AT_SYMLINK_NOFOLLOW) == nil && link.Mode&access != 0
		if !allows || unix.Statx(fd, name, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &file) != nil {
			continue
		}
		if file.Ino == inode && fmt.Sprintf("%d:%d", file.Dev_major, file.Dev_minor) == device {
			number, _ := strconv.Atoi(name) // all names are numbers
			descriptors = append(descriptors, number)
		}
	}
	return descriptors
}

// MinOpens returns a lower bound on the number of open calls that created the given descriptors. The descriptors must
// all refer to one file. Two descriptors with different offsets or flags cannot be duplicates, so MinOpens counts the
// distinct pairs of offset and flags. It returns 0 if /proc cannot be read or an offset is changing. kcmp(2) would give
// the exact number, but it blocks while the thread is in execve.
func MinOpens(thread uint32, descriptors []int) int {
	type description struct{ offset, flags int64 }
	byDescriptor := make(map[int]description)
	distinct := make(map[description]bool)
	for _, fd := range slices.Concat(descriptors, descriptors) { // the second pass detects a change
		var d description
		text, _ := Read(thread, fmt.Sprint("fdinfo/", fd)) // an error gives no fields
		_, err := fmt.Sscanf(text, "pos: %d\nflags: %o", &d.offset, &d.flags)
		d.flags &^= unix.O_CLOEXEC // belongs to the descriptor
		if first, ok := byDescriptor[fd]; err != nil || (ok && first != d) {
			return 0
		}
		byDescriptor[fd] = d
		distinct[d] = true
	}
	return len(distinct)
}

// unlinkCalls and statCalls have the numbers of the system calls that only some architectures have, or that the
// package unix names differently on each.
var (
	unlinkCalls = map[string][]int{"amd64": {87}, "ppc64le": {10}}
	statCalls   = map[string][]int{"amd64": {4, 6, 262}, "arm64": {79}, "ppc64le": {106, 107, 291}}
)

// IsUnlinking reports whether a thread is known to be waiting in unlink or unlinkat.
func IsUnlinking(thread uint32) bool {
	number, ok := systemCall(thread)
	return ok && (number == unix.SYS_UNLINKAT || slices.Contains(unlinkCalls[runtime.GOARCH], number))
}

// IsOpeningFile reports whether a thread is known to be waiting in openat, without O_DIRECTORY or O_PATH.
func IsOpeningFile(thread uint32) bool {
	fields := systemCallFields(thread)
	if len(fields) < 4 || fields[0] != strconv.Itoa(unix.SYS_OPENAT) {
		return false
	}
	flags, err := strconv.ParseUint(fields[3], 0, 64)
	return err == nil && flags&(unix.O_DIRECTORY|unix.O_PATH) == 0
}

// IsStatting reports whether a thread is known to be waiting in a call that only reads the attributes of a path.
func IsStatting(thread uint32) bool {
	number, ok := systemCall(thread)
	common := []int{unix.SYS_STATX, unix.SYS_GETXATTR, unix.SYS_LGETXATTR, unix.SYS_LISTXATTR, unix.SYS_LLISTXATTR}
	return ok && (slices.Contains(common, number) || slices.Contains(statCalls[runtime.GOARCH], number))
}

// systemCall returns the number of the call in which a thread waits, and whether that is known.
func systemCall(thread uint32) (int, bool) {
	number, err := strconv.Atoi(systemCallFields(thread)[0])
	return number, err == nil
}

// systemCallFields returns the number and the arguments of that call as text, or one invalid number.
func systemCallFields(thread uint32) []string {
	const (
		// A thread that has just sent its request may not be asleep yet.
		attempts = 20
		pause    = 100 * time.Microsecond
	)
	for range attempts {
		data, _ := Read(thread, "syscall") // an error gives no number
		fields := strings.Split(strings.TrimSpace(data), " ")
		if fields[0] != "running" {
			return fields
		}
		time.Sleep(pause)
	}
	return []string{""}
}
