package main

import (
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"
)

// readBytes is the size of sequential reads.
const readBytes = 1 << 20

// open calls open(2), retrying on EINTR.
func open(path string) (int, error) {
	for {
		fd, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if err != nil {
			return -1, fmt.Errorf("open %s: %w", path, err)
		}
		return fd, nil
	}
}

// readFile times a sequential read.
func readFile(path string, size int64) (time.Duration, error) {
	begin := time.Now()
	err := scanFile(path, size, func(int64, []byte) bool { return true })
	return time.Since(begin), err
}

// scanFile reads a file in 1 MiB calls, and fails unless all are valid. It uses raw system calls to bypass
// the runtime's poller.
func scanFile(path string, size int64, valid func(off int64, p []byte) bool) error {
	fd, err := open(path)
	if err != nil {
		return err
	}
	defer syscall.Close(fd)
	buf := make([]byte, readBytes)
	var sum int64
	for {
		n, err := syscall.Read(fd, buf)
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if err != nil {
			return fmt.Errorf("read %s at %d: %w", path, sum, err)
		}
		if n == 0 {
			break
		}
		if !valid(sum, buf[:n]) {
			return fmt.Errorf("read %s at %d: wrong bytes", path, sum)
		}
		sum += int64(n)
	}
	if sum != size {
		return fmt.Errorf("read %s: %d bytes, want %d", path, sum, size)
	}
	return nil
}

// atOnce calls f(0) through f(n-1) concurrently and returns the elapsed time.
func atOnce(n int, f func(i int) error) (time.Duration, error) {
	var wg sync.WaitGroup
	errs := make([]error, n)
	begin := time.Now()
	for i := range n {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	return time.Since(begin), errors.Join(errs...)
}
