package writable

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/shardwell/shardwell/objstore"
)

// slowCache takes a second to move each object.
type slowCache struct {
	Backend
	moved atomic.Int64
}

func (c *slowCache) Moved(context.Context, objstore.Moved) {
	time.Sleep(time.Second)
	c.moved.Add(1)
}

func TestRenameBoundsItsWaitForCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cache := new(slowCache)
		r := renamer{core: &core{cfg: Config{Backend: cache}, ctx: t.Context()}, caching: semaphore.NewWeighted(1)}
		rename := func(seconds int, want time.Duration) {
			start := time.Now()
			r.updateCache(make([]objstore.Moved, seconds*parallelNodes))
			if time.Since(start) != want {
				t.Errorf("waited %v for %d s of work, want %v", time.Since(start), seconds, want)
			}
		}
		rename(1, time.Second)
		rename(60, maxCacheWait)
		rename(10, 10*time.Second) // background work does not accumulate
		r.awaitCache()
		if got := cache.moved.Load(); got != 71*parallelNodes {
			t.Errorf("moved %d objects", got)
		}
	})
}
