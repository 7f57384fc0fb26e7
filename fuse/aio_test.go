package fuse

import (
	"fmt"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	asyncReads     = 8
	asyncReadBytes = 64 << 10
)

// An aioRequest is struct iocb, whose zero opcode is a read.
type aioRequest struct {
	data             uint64
	_                uint64
	opcode, priority uint16
	fd               uint32
	buffer, bytes    uint64
	offset           int64
	_                [2]uint64
}

// An aioEvent is struct io_event.
type aioEvent struct {
	data, request uint64
	result, _     int64
}

// readAsync submits asyncReads reads at once, as libaio does, and checks their results.
func readAsync(path string) error {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	p, err := unix.Mmap(-1, 0, asyncReads*asyncReadBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return err
	}
	var queue uintptr
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, asyncReads, uintptr(unsafe.Pointer(&queue)), 0); errno != 0 {
		return fmt.Errorf("io_setup: %w", errno)
	}
	requests := make([]*aioRequest, asyncReads)
	for i := range requests {
		buffer := uintptr(unsafe.Pointer(&p[i*asyncReadBytes]))
		requests[i] = &aioRequest{fd: uint32(fd), buffer: uint64(buffer), bytes: asyncReadBytes, offset: int64(i * asyncReadBytes)}
	}
	if _, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, queue, asyncReads, uintptr(unsafe.Pointer(&requests[0]))); errno != 0 {
		return fmt.Errorf("io_submit: %w", errno)
	}
	for done := 0; done < asyncReads; {
		var event aioEvent
		n, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, queue, 1, 1, uintptr(unsafe.Pointer(&event)), 0, 0)
		switch {
		case errno == unix.EINTR:
		case errno != 0 || n != 1 || event.result != asyncReadBytes:
			return fmt.Errorf("io_getevents: %d events, %d bytes, errno %d", n, event.result, errno)
		default:
			done++
		}
	}
	for off := range p {
		if p[off] != byteAt(int64(off)) {
			return fmt.Errorf("wrong byte at %d", off)
		}
	}
	return nil
}

// The reads that a program submits through libaio wait for the origin together. If the program is killed, it exits
// without their data.
func TestAsynchronousReadsOverlap(t *testing.T) {
	for name, killed := range map[string]bool{"answer": false, "SIGKILL": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o, m := stuckMount(t)
			p := call(t, "aio", m.path("stuck"))
			until(t, "all reads wait", func() bool { return o.waiting.Load() == asyncReads })
			if killed {
				p.signal(t, unix.SIGKILL)
				p.wantResult(t, "", time.Minute)
			} else {
				close(o.stuck)
				p.wantResult(t, "<nil>", time.Minute)
			}
			until(t, "nothing waits", func() bool { return o.waiting.Load() == 0 && o.openFiles.Load() == 0 })
		})
	}
}
