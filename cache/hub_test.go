package cache

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/hf"
)

// throttledCluster returns two nodes, of which the second owns a Hub file. The Hub throttles "mallory"
// for the given time.
func throttledCluster(t *testing.T, pause time.Duration) (*cluster, chunk.Object, []byte) {
	reset := time.Now().Add(pause)
	cl := newCluster(t, 1, 1)
	obj, data := cl.nodes[0].put("k", block)
	obj.Origin = chunk.HubOrigin
	cl.nodes[1].cfg.Origin = &aclOrigin{data: data, pause: time.Millisecond, allow: func(a chunk.Access) error {
		if a.Identity == "mallory" && time.Now().Before(reset) {
			return &objstore.ThrottledError{After: time.Until(reset), Err: hf.ErrFileQuota}
		}
		return nil
	}}
	return cl, obj, data
}

// SEMANTICS H5: If a Hugging Face token has reached its rate limit on downloads, its reads wait for the limit to
// reset, for at most `--origin-timeout` plus five minutes. Readers with a different token do not wait.
func TestReadOutlastsHubRateLimit(t *testing.T) {
	for node := range 2 {
		for pause, want := range map[time.Duration]error{hf.RateLimitWindow: nil, time.Hour: objstore.ErrThrottled} {
			synctest.Test(t, func(t *testing.T) {
				cl, obj, _ := throttledCluster(t, pause)
				defer cl.shutdown(t)
				f := cl.nodes[node].openAs(t, obj, "mallory")
				defer f.Close()
				if _, err := f.ReadAt(t.Context(), make([]byte, 1), 0); !errors.Is(err, want) {
					t.Errorf("node %d, reset after %v: error = %v, want %v", node, pause, err, want)
				}
			})
		}
	}
}

func TestHubRateLimitAffectsOneIdentity(t *testing.T) {
	for placement := range 4 {
		synctest.Test(t, func(t *testing.T) {
			cl, obj, data := throttledCluster(t, hf.RateLimitWindow)
			defer cl.shutdown(t)
			mallory, alice := cl.nodes[placement/2].openAs(t, obj, "mallory"), cl.nodes[placement%2].openAs(t, obj, "alice")
			defer mallory.Close()
			defer alice.Close()
			var readers sync.WaitGroup
			for range 20 {
				readers.Go(func() { wantRead(t, mallory, data, 0, 1) })
			}
			time.Sleep(time.Second)
			start := time.Now()
			wantRead(t, alice, data, 0, 1)
			if took := time.Since(start); took > 10*time.Second {
				t.Errorf("placement %d: another token waited for %v", placement, took)
			}
			readers.Wait()
		})
	}
}
