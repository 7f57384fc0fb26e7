package main

import (
	"context"
	"fmt"
	"io"
	"sync"
)

// The job without a cache reads in parallel ranges, as a tuned S3 client does. The ranges are scaled down with the
// shards: the requests in flight cover one batch, so that they do not delay the first.
const (
	rangeBytes     = 256 << 10
	parallelRanges = 4
)

// openRanges returns the content of an object, which it downloads in parallel ranges until it is closed.
func openRanges(ctx context.Context, url string, size int) io.ReadCloser {
	ctx, cancel := context.WithCancel(ctx)
	return &rangeReader{ctx: ctx, cancel: cancel, url: url, size: size}
}

type rangeReader struct {
	ctx       context.Context
	cancel    context.CancelFunc
	url       string
	size      int
	requested int                      // offset of the next range
	window    []func() ([]byte, error) // each waits for one range
	unread    []byte
}

func (r *rangeReader) Read(p []byte) (n int, err error) {
	if len(r.unread) == 0 {
		r.fillWindow()
		if len(r.window) == 0 {
			return 0, io.EOF
		}
		r.unread, err = r.window[0]()
		r.window = r.window[1:]
	}
	n = copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, err
}

func (r *rangeReader) fillWindow() {
	for len(r.window) < parallelRanges && r.requested < r.size {
		end := min(r.requested+rangeBytes, r.size)
		byteRange := fmt.Sprintf("bytes=%d-%d", r.requested, end-1)
		r.requested = end
		fetch := sync.OnceValues(func() ([]byte, error) {
			body, err := get(r.ctx, r.url, byteRange)
			if err != nil {
				return nil, err
			}
			defer body.Close()
			return io.ReadAll(body)
		})
		go fetch() // Read calls it again for the result
		r.window = append(r.window, fetch)
	}
}

func (r *rangeReader) Close() error {
	r.cancel()
	return nil
}
