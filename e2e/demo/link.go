package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"
)

// The simulated link to the origin. Without it, the origin would be as fast as a local disk.
const (
	linkBytesPerSecond = 125_000_000
	linkLatency        = 30 * time.Millisecond
	linkBurstBytes     = 1 << 20
)

// simulateLink delays each response of next and limits the total rate of all bodies.
func simulateLink(next http.Handler) http.Handler {
	limiter := rate.NewLimiter(linkBytesPerSecond, linkBurstBytes)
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

// readDirect returns the time it takes for every node to download its files from the origin.
func (d *demo) readDirect(ctx context.Context, files func(node int) []sourceFile) (time.Duration, error) {
	start := time.Now()
	group, ctx := errgroup.WithContext(ctx)
	d.startReaders(group, files, func(_ *member, f sourceFile) error {
		return download(ctx, d.origin.URL()+"/"+bucketName+"/"+f.key, io.Discard)
	})
	err := group.Wait()
	return time.Since(start), err
}

func download(ctx context.Context, url string, w io.Writer) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s: %s", url, resp.Status)
	}
	_, err = io.Copy(w, resp.Body)
	return err
}
