package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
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

// clientOf returns an HTTP client that dials from h's network namespace.
func clientOf(h *cage.Host) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DialContext: h.Dial, DisableCompression: true, MaxIdleConnsPerHost: 128, ReadBufferSize: 256 << 10,
	}}
}

// getWhole reads the body of a GET to its end.
func getWhole(c *http.Client, url string, first, length int64) error {
	req, err := http.NewRequestWithContext(context.Background(), http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	req.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", first, first+length-1))
	resp, err := c.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	buf := bufs.Get().(*[]byte)
	defer bufs.Put(buf)
	n, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, resp.Body, *buf)
	if err == nil && (n != length || resp.StatusCode != http.StatusPartialContent) {
		err = fmt.Errorf("GET %s: %s, %d bytes, want %d", url, resp.Status, n, length)
	}
	return err
}

var bufs = sync.Pool{New: func() any { b := make([]byte, 256<<10); return &b }}
