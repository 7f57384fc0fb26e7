package transfer

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// within fails the test unless f takes between low and high.
func within(t *testing.T, low, high time.Duration, f func()) {
	t.Helper()
	begin := time.Now()
	f()
	if d := time.Since(begin); d < low || d > high {
		t.Errorf("took %v, want %v to %v", d, low, high)
	}
}

func TestHeartbeatsBeforeFirstBlock(t *testing.T) {
	inBubble(t, 200<<10, nil, func(t *testing.T, r *fixture) {
		r.before = func(ctx context.Context, sent int) error {
			if sent == 0 {
				return backoff.Sleep(ctx, 18*time.Second) // origin latency
			}
			return nil
		}
		within(t, 18*time.Second, 19*time.Second, func() {
			if order, err := r.fetch(t, r.request(0)); err != nil || len(order) != 4 {
				t.Errorf("%v, %v", order, err)
			}
		})
		// An expired write deadline must not affect the next request.
		_ = backoff.Sleep(t.Context(), 60*time.Second)
		r.before = nil
		if _, err := r.fetch(t, r.request(0)); err != nil {
			t.Error(err)
		}
	})
}

func TestMaxWait(t *testing.T) {
	inBubble(t, 200<<10, nil, func(t *testing.T, r *fixture) {
		r.before = func(ctx context.Context, _ int) error { return backoff.Sleep(ctx, time.Hour) }
		within(t, 19*time.Second, 21*time.Second, func() {
			if _, err := r.fetch(t, r.request(0)); !errors.Is(err, ErrNoProgress) {
				t.Errorf("%v", err)
			}
		})
	})
}

// The server receives a timeout that ends shortly before the client's.
func TestProgressTimeout(t *testing.T) {
	for name, c := range map[string]struct {
		change        func(*Request)
		serverTimeout time.Duration
	}{
		"short":          {func(r *Request) { r.ProgressTimeout = 5 * time.Second }, 5 * time.Second},
		"long":           {func(r *Request) { r.ProgressTimeout = time.Minute }, 20 * time.Second},
		"forwarded":      {func(r *Request) { r.ProgressTimeout, r.From = time.Minute, "other" }, 10 * time.Second},
		"only if cached": {func(r *Request) { r.ProgressTimeout, r.OnlyIfCached = 5*time.Second, true }, 2500 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 200<<10, nil, func(t *testing.T, r *fixture) {
				req := r.request(0)
				c.change(&req)
				r.before = func(ctx context.Context, _ int) error {
					if err := backoff.Sleep(ctx, c.serverTimeout); err != nil {
						return err
					}
					return objstore.ErrUnavailable
				}
				within(t, c.serverTimeout, c.serverTimeout, func() {
					if _, err := r.fetch(t, req); !errors.Is(err, objstore.ErrUnavailable) || objstore.IsPermanent(err) {
						t.Errorf("%v", err)
					}
				})
				if got := r.requests[0].ProgressTimeout; got != c.serverTimeout {
					t.Errorf("server timeout is %v, want %v", got, c.serverTimeout)
				}
				r.before = func(ctx context.Context, _ int) error { return backoff.Sleep(ctx, time.Hour) }
				within(t, c.serverTimeout+responseGrace, c.serverTimeout+responseGrace, func() {
					if _, err := r.fetch(t, req); !errors.Is(err, ErrNoProgress) {
						t.Errorf("%v", err)
					}
				})
			})
		})
	}
}

func TestErrorAfterHeartbeats(t *testing.T) {
	inBubble(t, 200<<10, nil, func(t *testing.T, r *fixture) {
		r.before = func(ctx context.Context, _ int) error {
			if err := backoff.Sleep(ctx, 5*time.Second); err != nil {
				return err
			}
			return chunk.ErrNotCached
		}
		if _, err := r.fetch(t, r.request(0)); !errors.Is(err, chunk.ErrNotCached) {
			t.Errorf("%v", err)
		}
	})
}

// Only the caller can tell a busy peer from a frozen one, so silence alone ends no request.
func TestSilentPeerKeepsItsConnection(t *testing.T) {
	noHeartbeats := func(s *ServerConfig, _ *ClientConfig) { s.HeartbeatInterval = time.Hour }
	inBubble(t, 200<<10, noHeartbeats, func(t *testing.T, r *fixture) {
		r.before = func(ctx context.Context, _ int) error { return backoff.Sleep(ctx, 15*time.Second) }
		if order, err := r.fetch(t, r.request(0)); err != nil || len(order) != 4 {
			t.Errorf("%v, %v", order, err)
		}
	})
}

func TestHeartbeatsBetweenBlocks(t *testing.T) {
	inBubble(t, 512<<10, nil, func(t *testing.T, r *fixture) {
		r.before = func(ctx context.Context, sent int) error {
			if sent == 2 || sent == 4 {
				return backoff.Sleep(ctx, 18*time.Second) // uses up the heartbeat frames
			}
			return nil
		}
		within(t, 36*time.Second, 37*time.Second, func() {
			if order, err := r.fetch(t, r.request(0)); err != nil || len(order) != 8 {
				t.Errorf("%v, %v", order, err)
			}
		})
	})
	inBubble(t, 512<<10, nil, func(t *testing.T, r *fixture) {
		r.before = func(ctx context.Context, sent int) error {
			if sent == 2 {
				return backoff.Sleep(ctx, time.Hour)
			}
			return nil
		}
		within(t, 20*time.Second, 21*time.Second, func() {
			if order, err := r.fetch(t, r.request(0)); !errors.Is(err, ErrNoProgress) || len(order) != 2 {
				t.Errorf("%v, %v", order, err)
			}
		})
	})
}

// Slow delivery does not trigger the client's timeouts, but eventually the server's.
func TestSlowReceiver(t *testing.T) {
	inBubble(t, 512<<10, nil, func(t *testing.T, r *fixture) {
		n := 0
		deliver := func(d time.Duration) chunk.Deliver {
			return func(chunk.Block) error { n++; return backoff.Sleep(t.Context(), d) }
		}
		if err := r.client.Fetch(t.Context(), r.to, r.request(0), deliver(15*time.Second)); err != nil || n != 8 {
			t.Errorf("%d blocks, %v", n, err)
		}
		if err := r.client.Fetch(t.Context(), r.to, r.request(0), deliver(25*time.Second)); !errors.Is(err, ErrUnreachable) {
			t.Errorf("%v", err)
		}
		r.settle()
		if r.stats.StreamsInUse.Load() != 0 {
			t.Error("the stream is still in use")
		}
	})
}

func TestClientCancellation(t *testing.T) {
	inBubble(t, 200<<10, nil, func(t *testing.T, r *fixture) {
		ended := make(chan error, 1)
		r.before = func(ctx context.Context, _ int) error {
			err := backoff.Sleep(ctx, time.Hour)
			ended <- err
			return err
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		err := r.client.Fetch(ctx, r.to, r.request(0), func(chunk.Block) error { return nil })
		if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrUnresponsive) {
			t.Errorf("%v", err)
		}
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("the store ended with %v", err)
		}
	})
}

// The server closes connections that do not complete a request.
func TestSilentConnections(t *testing.T) {
	inBubble(t, 200<<10, func(_ *ServerConfig, c *ClientConfig) { c.Security = Security{} }, func(t *testing.T, r *fixture) {
		for _, sent := range []string{"", "GE", "GET /v1/blocks/x HTTP/1.1\r\nHost:"} {
			c, err := r.client.cfg.Dial(t.Context(), r.to.Addr)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := io.WriteString(c, sent); err != nil {
				t.Fatal(err)
			}
			within(t, 5*time.Second, PeerTimeout, func() { _, _ = io.Copy(io.Discard, c) })
			c.Close()
		}
	})
}
