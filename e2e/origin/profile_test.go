package origin_test

import (
	"bytes"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/e2e/origin"
)

func TestProfileLimitsEachResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, data := origin.NewMemory(), randomBytes(1, 100_000)
		store.Put("k", data)
		c := &origin.Counter{Next: store}
		c.SetProfile(origin.Profile{Rate: 1e6, FirstByte: 50 * time.Millisecond, TailShare: 0.1, Tail: time.Second})
		var wg sync.WaitGroup
		var slow atomic.Int32
		for range 200 {
			wg.Go(func() {
				w, start := httptest.NewRecorder(), time.Now()
				c.ServeHTTP(w, httptest.NewRequest("GET", "/b/k", nil))
				if took := time.Since(start); took == 1100*time.Millisecond {
					slow.Add(1)
				} else if took != 150*time.Millisecond {
					t.Errorf("response took %v, want 150ms or 1.1s", took)
				}
				if !bytes.Equal(w.Body.Bytes(), data) {
					t.Error("wrong body")
				}
			})
		}
		wg.Wait()
		if n := slow.Load(); n < 10 || n > 30 || c.Peak() != 200 {
			t.Errorf("%d slow responses and peak %d, want about 20 and 200", n, c.Peak())
		}
	})
}

func TestProfileLimitsAllResponsesTogether(t *testing.T) {
	for _, c := range []struct {
		rate      int64
		responses int
		want      time.Duration
	}{{0, 1, 100 * time.Millisecond}, {500e3, 1, 200 * time.Millisecond}, {500e3, 10, time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			store := origin.NewMemory()
			store.Put("k", randomBytes(1, 100_000))
			counter := &origin.Counter{Next: store}
			counter.SetProfile(origin.Profile{Rate: c.rate, TotalRate: 1e6})
			start := time.Now()
			var wg sync.WaitGroup
			for range c.responses {
				wg.Go(func() { counter.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/b/k", nil)) })
			}
			wg.Wait()
			if took := time.Since(start); (took - c.want).Abs() > 5*time.Millisecond {
				t.Errorf("%d responses at %d bytes/s took %v, want %v", c.responses, c.rate, took, c.want)
			}
		})
	}
}
