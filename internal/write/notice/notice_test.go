package notice

import (
	"maps"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

func TestGeneration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		services := newServices(t, 5)
		var views []Bucket
		for _, s := range services {
			views = append(views, s.Bucket(objstore.Bucket{Origin: "https://origin", Name: "checkpoints"}))
		}
		for i, view := range views {
			before := views[0].Generation(t.Context())
			if again := view.Generation(t.Context()); before == 0 || again != before {
				t.Errorf("generations %d and %d without a change", before, again)
			}
			view.Advance(t.Context())
			if views[0].Generation(t.Context()) == before {
				t.Errorf("the change on node %d is not visible", i)
			}
		}
	})
}

func newServices(t *testing.T, nodes int) []*Service {
	c := rpctest.New(nodes)
	t.Cleanup(c.Close)
	return servicesOf(c, func(string) bool { return true })
}

func servicesOf(c *rpctest.Cluster, available func(string) bool) (services []*Service) {
	joined := make(chan struct{})
	close(joined)
	for _, n := range c.Nodes {
		cfg := Config{Joined: joined, Endpoint: n.Endpoint, Table: c.History.Current, Available: available}
		services = append(services, New(cfg))
	}
	return services
}

func TestDirGeneration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		services := newServices(t, 5)
		bucket := objstore.Bucket{Origin: "https://origin", Name: "checkpoints"}
		reader := services[0].Bucket(bucket)
		read := func() [3]uint64 {
			ctx := t.Context()
			return [3]uint64{reader.DirGeneration(ctx, "a/"), reader.DirGeneration(ctx, "b/"), reader.Generation(ctx)}
		}
		for i, s := range services {
			want := read()
			want[0]++
			s.Bucket(bucket).AdvanceDir(t.Context(), "a/")
			if got := read(); got != want {
				t.Errorf("generations of a, b and the bucket after a change of a on node %d: %d, want %d", i, got, want)
			}
		}
	})
}

func TestAFrozenMemberDelaysCallsOnlyUntilItIsDetected(t *testing.T) {
	for isDetected, want := range map[bool]time.Duration{false: 2 * readTimeout, true: 0} {
		synctest.Test(t, func(t *testing.T) {
			c := rpctest.New(2)
			defer c.Close()
			frozen := c.Nodes[1]
			frozen.Frozen.Store(true)
			service := servicesOf(c, func(id string) bool { return id != frozen.ID || !isDetected })[0]
			bucket := service.Bucket(objstore.Bucket{Name: "checkpoints"})
			var longest time.Duration
			for i := range 20 {
				start := time.Now()
				bucket.DirGeneration(t.Context(), strconv.Itoa(i))
				bucket.AdvanceDir(t.Context(), strconv.Itoa(i))
				longest = max(longest, time.Since(start))
			}
			if longest != want {
				t.Errorf("detected: %v; the longest wait took %v, want %v", isDetected, longest, want)
			}
		})
	}
}

func TestAJobProbesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		services := newServices(t, 5)
		forms := objstore.Capabilities{objstore.PutCreate: objstore.Native}
		// probes starts a job, and returns how many of its mounts have probed.
		probes := func(key ProbeKey, result objstore.Capabilities) int64 {
			var count atomic.Int64
			var mounts sync.WaitGroup
			for i := range 40 {
				s := services[i%len(services)]
				mounts.Go(func() {
					if shared := s.AwaitProbe(t.Context(), key); maps.Equal(shared, forms) {
						return
					}
					count.Add(1)
					time.Sleep(time.Second)
					s.PublishProbe(t.Context(), key, result)
				})
			}
			mounts.Wait()
			return count.Load()
		}
		first := probes(ProbeKey{1}, forms)
		next := probes(ProbeKey{1}, forms)
		failed := probes(ProbeKey{2}, nil)
		time.Sleep(probeValidity)
		later := probes(ProbeKey{1}, forms)
		services[0].AwaitProbe(t.Context(), ProbeKey{3}) // and then the node is lost
		abandoned := probes(ProbeKey{3}, forms)
		if got := [...]int64{first, next, failed, later, abandoned}; got != [...]int64{1, 0, 40, 1, 40} {
			t.Errorf("probes of a job, the next, a failing one, a later one and one whose first is lost: %d", got)
		}
	})
}
