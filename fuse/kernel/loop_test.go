package kernel

import (
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/fuse/budget"
)

func TestRequestsShareNodeBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := budget.NewPool(8)
		for _, want := range []int{4, 1, 1, 1} { // each mount also holds one waiting request
			c := &Conn{cfg: Config{Requests: pool.NewAccount()},
				slots: make(chan struct{}, MaxInFlightRequests), finished: make(chan struct{}, 1)}
			started := 0
			go func() {
				for c.acquire(t.Context(), 1) {
					started++
				}
			}()
			if synctest.Wait(); started != want {
				t.Fatalf("started %d requests, want %d", started, want)
			}
			c.release(1)
			if synctest.Wait(); started != want+1 {
				t.Fatalf("started %d requests after one finished, want %d", started, want+1)
			}
		}
	})
}
