package fuse

import (
	"bytes"
	"errors"
	"strings"
	"syscall"
	"unsafe"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/fuse/prefetch/nextfile"
	"github.com/shardwell/shardwell/fuse/process"
)

// Applications submit prefetch plans with an ioctl on any directory of the mount. Unlike setxattr,
// an ioctl works on a read-only mount and needs only read access.
const (
	// PlanIoctl is _IOW('S', 0x50, char[PlanBytes]). Its argument is NUL-padded text. The first line is "new LABEL" to
	// replace a plan or "more LABEL" to extend it, where LABEL has 0 to 64 bytes. Each further line is a path relative
	// to the directory that receives the ioctl, and must not lead out of that directory.
	PlanIoctl = kernel.IoctlWrite | PlanBytes<<16 | 'S'<<8 | 0x50
	// PlanBytes is the size of the ioctl argument. Some architectures have only 13 bits for it.
	PlanBytes = 8191
)

// Ioctl implements PlanIoctl.
func (f *fileSystem) Ioctl(
	_ <-chan struct{}, in *gofuse.IoctlIn, arg []byte, _ *gofuse.IoctlOut, _ []byte,
) gofuse.Status {
	if in.Cmd != PlanIoctl {
		return gofuse.Status(syscall.ENOTTY)
	}
	prefix, err := f.ns.DirKey(in.NodeId)
	switch {
	case err != nil:
		return gofuse.Status(toErrno(err))
	case f.cfg.NextFiles < 0 || f.cfg.PrefetchBytes < 0:
		return gofuse.Status(syscall.EOPNOTSUPP)
	}
	label, add, names, ok := parsePlan(arg)
	if !ok {
		return gofuse.EINVAL
	}
	if err := f.next.Submit(process.User(in.Pid, in.Uid), label, add, f.pathOf(prefix), names); err != nil {
		return gofuse.ToStatus(err)
	}
	return gofuse.OK
}

func parsePlan(arg []byte) (label string, add bool, names []string, ok bool) {
	text, _, _ := bytes.Cut(arg, []byte{0})
	head, rest, _ := strings.Cut(string(text), "\n")
	word, label, _ := strings.Cut(head, " ")
	if (word != "new" && word != "more") || !nextfile.ValidLabel(label) {
		return "", false, nil, false
	}
	for name := range strings.Lines(rest) {
		name = strings.TrimSuffix(name, "\n")
		if name != "" {
			names = append(names, name)
		}
	}
	return label, word == "more", names, true
}

// A Plan lists files in the order in which they will be read.
type Plan struct {
	Label string   // identifies the reader, such as a rank; may be empty
	Names []string // paths relative to the directory passed to Submit
}

// Submit sends p to the mount that contains the open directory dir. An empty plan cancels the
// previous one with that label. Submit returns ENOTTY if dir is not in a Shardwell mount,
// EOPNOTSUPP if prefetching is disabled, EINVAL for a malformed label or name, and ENOSPC if the plan is
// too long.
func (p Plan) Submit(dir int) error {
	switch {
	case !nextfile.ValidLabel(p.Label):
		return syscall.EINVAL
	case len(p.Names) > MaxPlanNames:
		return syscall.ENOSPC
	}
	text := []byte("new " + p.Label + "\n")
	send := func() error {
		arg := make([]byte, PlanBytes)
		copy(arg, text)
		return ioctlBytes(dir, PlanIoctl, arg)
	}
	head := len("more ") + len(p.Label) + 1
	for _, n := range p.Names {
		if strings.ContainsAny(n, "\n\x00") || head+len(n)+1 >= PlanBytes {
			return syscall.EINVAL
		}
		if len(text)+len(n)+1 >= PlanBytes { // leave room for a NUL
			if err := send(); err != nil {
				return err
			}
			text = append(text[:0], "more "+p.Label+"\n"...)
		}
		text = append(append(text, n...), '\n')
	}
	return send()
}

// Size limits of a Plan.
const (
	MaxPlanNames = prefetch.MaxPlanNames
	MaxPlanBytes = prefetch.MaxPlanBytes
)

// SourceOf returns the URI of the open directory dir, or ENOTTY if it is not in a Shardwell mount.
func SourceOf(dir int) (string, error) { return xattrOf(dir, xattrSource) }

// DescribePlans returns one line of progress for each plan of the mount that contains the open
// directory dir, or ENOTTY if that is not a Shardwell mount.
func DescribePlans(dir int) (string, error) { return xattrOf(dir, xattrPlan) }

// maxXattrBytes is XATTR_SIZE_MAX.
const maxXattrBytes = 64 << 10

func xattrOf(fd int, name string) (string, error) {
	buf := make([]byte, maxXattrBytes)
	n, err := unix.Fgetxattr(fd, name, buf)
	switch {
	case errors.Is(err, unix.ENODATA), errors.Is(err, unix.EOPNOTSUPP):
		return "", syscall.ENOTTY
	case err != nil:
		return "", err
	}
	return string(buf[:n]), nil
}

func ioctlBytes(fd int, request uintptr, arg []byte) error {
	for {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request,
			uintptr(unsafe.Pointer(unsafe.SliceData(arg))))
		switch errno {
		case 0:
			return nil
		case syscall.EINTR:
		default:
			return errno
		}
	}
}
