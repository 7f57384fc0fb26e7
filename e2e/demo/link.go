package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"golang.org/x/time/rate"
)

// The simulated link to the origin. Without it, the origin would be as fast as a local disk.
const (
	linkBytesPerSecond = 25_000_000
	linkLatency        = 30 * time.Millisecond
	linkBurstBytes     = 1 << 20
)

// simulateLink delays each response of next and limits the total rate of all bodies.
func simulateLink(next http.Handler, bytesPerSecond int) http.Handler {
	limiter := rate.NewLimiter(rate.Limit(bytesPerSecond), linkBurstBytes)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(linkLatency)
		r.Body = limitedReader{r.Body, r.Context(), limiter}
		next.ServeHTTP(limitedWriter{w, r.Context(), limiter}, r)
	})
}

type limitedReader struct {
	io.ReadCloser
	ctx     context.Context
	limiter *rate.Limiter
}

func (r limitedReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p[:min(len(p), linkBurstBytes)])
	return n, cmp.Or(r.limiter.WaitN(r.ctx, n), err)
}

type limitedWriter struct {
	http.ResponseWriter
	ctx     context.Context
	limiter *rate.Limiter
}

func (w limitedWriter) Write(p []byte) (int, error) {
	for part := range slices.Chunk(p, linkBurstBytes) {
		if err := w.limiter.WaitN(w.ctx, len(part)); err != nil {
			return 0, err
		}
	}
	return w.ResponseWriter.Write(p)
}

// get returns the body of a successful response. byteRange is the Range header, or empty for everything.
func get(ctx context.Context, url, byteRange string) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	want := http.StatusOK
	if byteRange != "" {
		req.Header.Set("Range", byteRange)
		want = http.StatusPartialContent
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != want {
		_ = resp.Body.Close()
		return nil, fmt.Errorf("GET %s: %s", url, resp.Status)
	}
	return resp.Body, nil
}

func download(ctx context.Context, url string, w io.Writer) error {
	body, err := get(ctx, url, "")
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.Copy(w, body)
	return err
}
