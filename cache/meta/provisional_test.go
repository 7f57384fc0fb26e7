package meta

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// The first reader after a writer repeats the writer's requests, and the other readers share the responses.
func TestLookupOfAWriterDoesNotHideItsChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		owner, origin := newCache(t, nil)
		writer, _ := newCache(t, func(cfg *Config) { cfg.Peers = owner })
		third, _ := newCache(t, func(cfg *Config) { cfg.Peers = owner })
		nodes := []*Cache{owner, writer, third}
		for _, node := range nodes {
			defer node.Close()
		}
		for round := range 3 * len(nodes) {
			list := objstore.ListRequest{Prefix: fmt.Sprint("run", round, "/")}
			key := list.Prefix + "latest"
			saves := int64(1 + round/len(nodes))
			for size := range saves {
				writer.Head(t.Context(), asNode, maxAge(0), key)
				writer.List(t.Context(), asNode, maxAge(0), list)
				origin.Put(key, make([]byte, size+1))
				time.Sleep(time.Second)
			}
			q := maxAge(time.Minute)
			if saves == 3 {
				q.MaxAge = time.Microsecond // as just after a mount has seen a change
			}
			q.Requests = new(atomic.Int64)
			for i := range nodes {
				reader := nodes[(round+i)%len(nodes)]
				info, _, err := reader.Head(t.Context(), asNode, q, key)
				page, _, _ := reader.List(t.Context(), asNode, q, list)
				if err != nil || info.Size != saves || len(page.Objects) != 1 || page.Objects[0].Size != saves {
					t.Errorf("round %d: got %+v, %+v, %v; want size %d", round, info, page.Objects, err, saves)
				}
				q.MaxAge = time.Minute
				time.Sleep(time.Second)
			}
			if got := q.Requests.Load(); got != 2 {
				t.Errorf("round %d: the readers sent %d requests, want 2", round, got)
			}
		}
	})
}
