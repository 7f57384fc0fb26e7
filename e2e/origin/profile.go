package origin

import (
	"cmp"
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"
)

// A Profile models a cloud object store, where each response is slow. The zero value adds no delay.
type Profile struct {
	Rate      int64         // bytes per second for each response body; 0 is unlimited
	TotalRate int64         // bytes per second for all response bodies together; 0 is unlimited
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
	c.link = &pacer{rate: p.TotalRate, credit: linkCredit}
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

const (
	// An idle response or link builds up only enough credit to absorb scheduling delays.
	responseCredit = 50 * time.Millisecond
	linkCredit     = 5 * time.Millisecond

	// maxSliceBytes is the most that a response sends in one turn on the link.
	maxSliceBytes = 256 << 10
)

// A pacer schedules bytes at a fixed rate, in order of arrival.
type pacer struct {
	rate   int64 // bytes per second; 0 is unlimited
	credit time.Duration

	mu  sync.Mutex
	due time.Time // of the bytes reserved so far
}

// reserve returns the time until n more bytes are due.
func (p *pacer) reserve(n int64) time.Duration {
	if p.rate == 0 {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if floor := time.Now().Add(-p.credit); p.due.Before(floor) {
		p.due = floor
	}
	p.due = p.due.Add(time.Duration(n * int64(time.Second) / p.rate))
	return time.Until(p.due)
}

// A pacedWriter limits a response body to its own rate and its share of the link.
type pacedWriter struct {
	http.ResponseWriter
	ctx       context.Context
	own, link *pacer
}

// wait blocks until n more bytes are due.
func (w *pacedWriter) wait(n int64) error {
	return sleep(w.ctx, max(w.own.reserve(n), w.link.reserve(n)))
}

func (w *pacedWriter) Write(p []byte) (int, error) {
	if err := w.wait(int64(len(p))); err != nil {
		return 0, err
	}
	return w.ResponseWriter.Write(p)
}

// ReadFrom sends a body of known length in slices of up to 10 ms, which lets the kernel splice them.
func (w *pacedWriter) ReadFrom(r io.Reader) (sent int64, err error) {
	body, ok := r.(*io.LimitedReader)
	if !ok {
		return io.Copy(struct{ io.Writer }{w}, r)
	}
	for body.N > 0 && err == nil {
		n := min(body.N, maxSliceBytes, max(cmp.Or(w.own.rate, w.link.rate)/100, 4096))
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
