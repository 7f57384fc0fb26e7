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
