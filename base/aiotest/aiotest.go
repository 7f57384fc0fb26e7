// Package aiotest reads files as libaio does, for tests and benchmarks.
package aiotest

import (
	"bytes"
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A request is struct iocb, whose zero opcode is a read.
type request struct {
	_             [5]uint32
	fd            uint32
	buffer, bytes uint64
	offset        int64
	_             [2]uint64
}

// An event is struct io_event.
type event struct {
	data, request uint64
	result, _     int64
}

// Read submits an O_DIRECT read of size bytes for each offset, all at once, and returns their data in that order.
func Read(path string, offsets []int64, size int) ([]byte, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	data, err := unix.Mmap(-1, 0, len(offsets)*size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Munmap(data) }()
	var queue uintptr
	count := uintptr(len(offsets))
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, count, uintptr(unsafe.Pointer(&queue)), 0); errno != 0 {
		return nil, fmt.Errorf("io_setup: %w", errno)
	}
	defer func() { _, _, _ = unix.Syscall(unix.SYS_IO_DESTROY, queue, 0, 0) }()
	requests := make([]*request, len(offsets))
	for i, offset := range offsets {
		buffer := uintptr(unsafe.Pointer(&data[i*size]))
		requests[i] = &request{fd: uint32(fd), buffer: uint64(buffer), bytes: uint64(size), offset: offset}
	}
	n, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, queue, count, uintptr(unsafe.Pointer(&requests[0])))
	if n != count {
		return nil, fmt.Errorf("io_submit: %d requests, errno %d", n, errno)
	}
	for done := 0; done < len(offsets); {
		var e event
		n, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, queue, 1, 1, uintptr(unsafe.Pointer(&e)), 0, 0)
		switch {
		case errno == unix.EINTR:
		case errno != 0 || n != 1 || e.result != int64(size):
			return nil, fmt.Errorf("io_getevents: %d events, %d bytes, errno %d", n, e.result, errno)
		default:
			done++
		}
	}
	return bytes.Clone(data), nil
}
