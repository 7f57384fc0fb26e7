package meta

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

func TestFullCacheKeepsNewResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity = 200 // responses, at most
		c, origin := newCache(t, func(cfg *Config) { cfg.MemoryBytes = capacity * responseBytes })
		defer c.Close()
		// list lists count directories several times, and returns the number of origin requests.
		list := func(name string, count, times int) int64 {
			before := origin.Requests(objstore.OpList)
			for i := range count * times {
				req := objstore.ListRequest{Prefix: fmt.Sprintf("%s%03d/", name, i%count)}
				if _, _, err := c.List(t.Context(), asNode, maxAge(time.Hour), req); err != nil {
					t.Fatal(err)
				}
				synctest.Wait() // lets ristretto count the lookup
			}
			return origin.Requests(objstore.OpList) - before
		}
		list("old", capacity, 20)
		list("hot", 10, 1)
		for round := range 10 {
			if got := list(fmt.Sprint("new", round), 50, 3); got != 50 {
				t.Errorf("round %d: 50 new directories took %d requests", round, got)
			}
			if got := list("hot", 10, 1); got != 0 {
				t.Errorf("round %d: %d listings in use were evicted", round, got)
			}
			if kept := len(c.store.filter(func(*response) bool { return true })); kept < capacity*3/4 || kept > capacity {
				t.Errorf("round %d: %d responses are cached, with room for about %d", round, kept, capacity)
			}
		}
	})
}
