package cache

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const testTimeout = 5 * time.Second

// wantTimeout checks that a read fails with class after a time between low and high.
func wantTimeout(t *testing.T, f *File, off int64, class error, low, high time.Duration) {
	t.Helper()
	start := time.Now()
	_, err := f.ReadAt(t.Context(), make([]byte, 100), off)
	if took := time.Since(start); !errors.Is(err, class) || took < low || took > high {
		t.Errorf("%v after %v; want %v after %v to %v", err, took, class, low, high)
	}
}

// hang is a fetcher that never delivers.
func hang(ctx context.Context, _ chunk.Request, _ chunk.Deliver) error {
	<-ctx.Done()
	return ctx.Err()
}

// SEMANTICS E1: A call fails with ENOENT if the object does not exist, with EACCES if access is denied, and with
// ESTALE if the object changed while it was open. The daemon retries transient failures for `--origin-timeout`
// (default 60 s per call), and then the call fails with EIO.
func TestProgressTimeoutIncludesRetries(t *testing.T) {
	for name, origin := range map[string]fetcherFunc{
		"hang":    hang,
		"refuses": func(context.Context, chunk.Request, chunk.Deliver) error { return errors.New("connection refused") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t, 8, func(c *Config) {
					c.ProgressTimeout, c.Origin = testTimeout, origin
					c.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, _ chunk.Deliver) error {
						select { // failover takes part of the timeout
						case <-time.After(req.ProgressTimeout / 3):
							return chunk.ErrNotCached
						case <-ctx.Done():
							return ctx.Err()
						}
					})
				})
				defer r.shutdown(t)
				obj, _ := r.put("k", 512<<10)
				f := r.open(t, obj)
				defer f.Close()
				var wg sync.WaitGroup
				for i := range 5 { // later readers must not extend earlier timeouts
					wg.Go(func() {
						time.Sleep(time.Duration(i) * 1200 * time.Millisecond)
						wantTimeout(t, f, 0, objstore.ErrUnavailable, testTimeout, testTimeout)
					})
				}
				wg.Wait()
			})
		})
	}
}

func TestLaterReadersDoNotExtendTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 8, func(c *Config) { c.ProgressTimeout, c.Origin = testTimeout, fetcherFunc(hang) })
		defer r.shutdown(t)
		obj, _ := r.put("k", 512<<10)
		f := r.open(t, obj)
		defer f.Close()
		var wg sync.WaitGroup
		defer wg.Wait()
		for i := range 20 {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * 500 * time.Millisecond)
				_, _ = f.ReadAt(t.Context(), make([]byte, 1), 0)
			})
		}
		start := time.Now()
		_, err := f.ReadAt(t.Context(), make([]byte, 1), 0)
		if took := time.Since(start); !errors.Is(err, objstore.ErrUnavailable) || took > testTimeout {
			t.Errorf("%v after %v, want at most %v", err, took, testTimeout)
		}
	})
}

// The kernel repeats a failed readahead at once. That read must not wait again.
func TestTimeoutIsCachedBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 8, func(c *Config) { c.ProgressTimeout, c.Origin = testTimeout, fetcherFunc(hang) })
		defer r.shutdown(t)
		obj, _ := r.put("k", 2*512<<10)
		f := r.open(t, obj)
		defer f.Close()
		wantTimeout(t, f, 0, objstore.ErrUnavailable, testTimeout, testTimeout)
		before := r.Stats().Fetches.Load()
		wantTimeout(t, f, 0, objstore.ErrUnavailable, 0, 0)
		if r.Stats().Fetches.Load() != before {
			t.Error("repeated read started a fetch")
		}
		wantTimeout(t, f, 512<<10, objstore.ErrUnavailable, testTimeout, testTimeout) // another chunk
		wantTimeout(t, f, 0, objstore.ErrUnavailable, testTimeout, testTimeout)       // the cached error has expired
	})
}

func TestEachBlockResetsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var data []byte
		r := newFixture(t, 8, func(c *Config) {
			c.ProgressTimeout = testTimeout
			c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
				return slowFetcher(data, testTimeout-time.Second)(ctx, req, d)
			})
		})
		defer r.shutdown(t)
		var obj chunk.Object
		obj, data = r.put("k", 512<<10)
		f := r.open(t, obj)
		defer f.Close()
		wantRead(t, f, data, 0, len(data))
	})
}

// A peer gets an error within its own timeout, which tells whether the origin is at fault.
func TestPeerTimeout(t *testing.T) {
	for _, owner := range []bool{true, false} {
		t.Run(fmt.Sprint("owner ", owner), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t, 8, func(c *Config) {
					c.Origin = fetcherFunc(hang)
					c.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
						if owner {
							return chunk.ErrNotCached
						}
						return hang(ctx, req, d)
					})
				})
				defer r.shutdown(t)
				obj, _ := r.put("k", 512<<10)
				req := peerRequest(obj, "p")
				req.ProgressTimeout = 2 * time.Second
				start := time.Now()
				_, err := r.collect(t.Context(), req)
				if took := time.Since(start); err == nil || errors.Is(err, objstore.ErrUnavailable) != owner || objstore.IsPermanent(err) || took < req.ProgressTimeout || took > req.ProgressTimeout {
					t.Errorf("%v after %v", err, took)
				}
			})
		})
	}
}

func TestTimeoutsDoNotAddAcrossHops(t *testing.T) {
	for _, owners := range [][]int{{1, 1, 1}, {1, 2, 2}, {1, 2, 0}, {0, 0, 0}} {
		t.Run(fmt.Sprint(owners), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cl := newCluster(t, owners...)
				for _, r := range cl.nodes {
					r.cfg.ProgressTimeout, r.cfg.Origin = testTimeout, fetcherFunc(hang)
				}
				obj, _ := cl.nodes[0].put("k", 512<<10)
				var wg sync.WaitGroup
				for _, r := range cl.nodes {
					wg.Go(func() {
						f := r.open(t, obj)
						defer f.Close()
						wantTimeout(t, f, 0, objstore.ErrUnavailable, testTimeout, testTimeout)
					})
				}
				wg.Wait()
				cl.shutdown(t)
			})
		})
	}
}
