package origin

import (
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"time"
)

// A Profile models a cloud object store, where each response is slow but aggregate bandwidth is
// unlimited. The zero value adds no delay.
type Profile struct {
	Rate      int64         // bytes per second for each response body; 0 is unlimited
	FirstByte time.Duration // delay before every response, including HEAD and LIST
	TailShare float64       // fraction of requests, 0 to 1, that wait Tail instead of FirstByte
	Tail      time.Duration
	Seed      uint64 // selects the requests in the tail
}

// SetProfile applies p to subsequent requests, in addition to any injected faults.
func (c *Counter) SetProfile(p Profile) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.profile, c.rng = p, rand.New(rand.NewPCG(p.Seed, 0))
}

// Peak returns the largest number of concurrent requests since Reset.
func (c *Counter) Peak() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.peak
}

// latency draws a first-byte delay. c.mu must be held.
func (c *Counter) latency() time.Duration {
	if c.profile.TailShare > 0 && c.rng.Float64() < c.profile.TailShare {
		return c.profile.Tail
	}
	return c.profile.FirstByte
}

func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return nil
	}
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// A pacedWriter limits the rate of one response body.
type pacedWriter struct {
	http.ResponseWriter
	ctx  context.Context
	rate int64
	due  time.Time // when the bytes written so far were due
}

// wait blocks until n more bytes are due. A client that stops reading builds up only enough
// credit to absorb scheduling delays.
func (w *pacedWriter) wait(n int64) error {
	if floor := time.Now().Add(-50 * time.Millisecond); w.due.Before(floor) {
		w.due = floor
	}
	w.due = w.due.Add(time.Duration(n * int64(time.Second) / w.rate))
	return sleep(w.ctx, time.Until(w.due))
}

func (w *pacedWriter) Write(p []byte) (int, error) {
	if err := w.wait(int64(len(p))); err != nil {
		return 0, err
	}
	return w.ResponseWriter.Write(p)
}

// ReadFrom sends a body of known length in 10 ms slices, which lets the kernel splice them.
func (w *pacedWriter) ReadFrom(r io.Reader) (sent int64, err error) {
	body, ok := r.(*io.LimitedReader)
	if !ok {
		return io.Copy(struct{ io.Writer }{w}, r)
	}
	for body.N > 0 && err == nil {
		n := min(body.N, max(w.rate/100, 4096))
		err = w.wait(n)
		if err == nil {
			n, err = io.CopyN(w.ResponseWriter, body.R, n)
			sent, body.N = sent+n, body.N-n
		}
	}
	return sent, err
}

// Unwrap supports http.ResponseController.
func (w *pacedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
