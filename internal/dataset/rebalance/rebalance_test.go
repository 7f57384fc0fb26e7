package rebalance

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/pull/pullpb"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/member"
)

func small(replicas int) shape { return shape{owners: 5, spares: 1, objects: 40, replicas: replicas} }

func TestNewOwnerReceivesAtLimitedRate(t *testing.T) {
	withCluster(t, small(1), func(t *testing.T, c *testCluster) {
		c.change("n5", joins)
		time.Sleep(settleTime + 4*time.Second)
		if got := c.nodes["n5"].Used(); got == 0 || got > 5*testRate {
			t.Errorf("five senders moved %d bytes in 4 s at %d bytes/s", got, testRate)
		}
		time.Sleep(time.Minute)
	})
}

// Without a rate, a sender leaves half of its link to the nodes that read from it, however many receive its data.
func TestMovesUseUpToHalfOfTheSendersLink(t *testing.T) {
	withCluster(t, shape{owners: 1, spares: 3, objects: 800, replicas: 1, noRate: true}, func(t *testing.T, c *testCluster) {
		for _, id := range []string{"n1", "n2", "n3"} {
			c.change(id, joins)
		}
		time.Sleep(settleTime + time.Second)
		const period = 2 * time.Second
		before := c.moved.Load()
		time.Sleep(period)
		if share := float64(c.moved.Load()-before) * float64(linkTime) / float64(period); share < 0.3 || share > 0.55 {
			t.Errorf("the moves used %.2f of the link", share)
		}
		time.Sleep(time.Minute)
	})
}

func TestUnresponsiveOwnerIsRetried(t *testing.T) {
	withCluster(t, small(2), func(_ *testing.T, c *testCluster) {
		c.nodes["n5"].Frozen.Store(true)
		c.change("n5", joins)
		time.Sleep(2 * time.Minute)
		c.nodes["n5"].Frozen.Store(false)
		time.Sleep(time.Minute)
	})
}

func TestEarlierBuildIsRetriedAfterItsUpgrade(t *testing.T) {
	withCluster(t, small(2), func(t *testing.T, c *testCluster) {
		n := c.nodes["n5"]
		pullpb.RegisterWorkerServer(n.Endpoint, pullpb.UnimplementedWorkerServer{})
		c.change("n5", joins)
		time.Sleep(time.Hour / 2)
		if walks := c.nodes["n0"].walks.Load(); walks > 20 {
			t.Errorf("%d scans in half an hour", walks)
		}
		upgraded := pull.Config{Health: health.New(health.Config{}), Endpoint: n.Endpoint, Policy: n.Policy, Store: n}
		n.puller.Store(pull.New(upgraded))
		time.Sleep(maxRetryDelay + time.Minute)
	})
}

// SEMANTICS W4: `warm --replicas N` stores each chunk on N nodes of a zone, in different racks where possible. When a
// node stops or fails, the cluster at once replaces that node's replicas by copying the remaining ones, without
// reading the origin.
func TestReplicasAreRepairedAfterEachStop(t *testing.T) {
	withCluster(t, small(2), func(t *testing.T, c *testCluster) {
		for i, state := range []member.State{member.Down, member.Restarting, member.Restarting} {
			c.setState(fmt.Sprint("n", i), state)
			time.Sleep(time.Second)
			c.checkPlacement(state.String())
		}
		c.eachChunk(func(obj chunk.Object, index uint32) {
			if copies := c.Copies(obj, index); !slices.Equal(copies, []string{"n3", "n4"}) {
				t.Errorf("chunk %d of %s is on %v, want the last node of each rack", index, obj.Key, copies)
			}
		})
	})
}

func TestLostDiskIsRepaired(t *testing.T) {
	withCluster(t, small(2), func(_ *testing.T, c *testCluster) {
		for _, obj := range c.objects {
			_, _ = c.nodes["n0"].Evict(obj)
		}
		time.Sleep(auditInterval + time.Minute)
	})
}

func TestRestartMovesNoUnreplicatedData(t *testing.T) {
	withCluster(t, small(1), func(t *testing.T, c *testCluster) {
		for _, state := range []member.State{member.Restarting, member.Alive} {
			c.setState("n0", state)
			time.Sleep(time.Minute)
		}
		if moved := c.moved.Load(); moved != 0 {
			t.Errorf("a restart moved %d chunks", moved)
		}
	})
}

// With one chunk in flight, the latency would leave the link idle for five sixths of the time.
func TestDrainKeepsTheLinkBusy(t *testing.T) {
	for _, owners := range []int{2, 6} {
		withCluster(t, shape{owners: owners, objects: 600, replicas: 1}, func(t *testing.T, c *testCluster) {
			held := c.nodes["n0"].Used()
			start := time.Now()
			last := c.drain("n0")
			busy := time.Duration(held/datasettest.ChunkBytes) * linkTime
			if !reflect.DeepEqual(last, Progress{DoneBytes: held, TotalBytes: held}) || time.Since(start) > busy*10/7 {
				t.Errorf("Drain = %+v after %v; want %d bytes, which take %v", last, time.Since(start), held, busy)
			}
			time.Sleep(5 * time.Minute) // a few partitions move between the others
		})
	}
}

func TestLeavingNodeMigratesAtOnce(t *testing.T) {
	withCluster(t, shape{owners: 2, objects: 100, replicas: 1}, func(t *testing.T, c *testCluster) {
		c.change("n0", drains)
		time.Sleep(time.Second)
		c.setState("n0", member.Down)
	})
}

// The receiver has an old view, in which the chunks would be evictable copies.
func TestCopyIsKeptUntilTheNewOwnerConfirms(t *testing.T) {
	const lag = 3 * time.Second
	for _, hasCopies := range []bool{false, true} {
		withCluster(t, shape{owners: 2, objects: 40, replicas: 1}, func(t *testing.T, c *testCluster) {
			receiver := c.nodes["n1"]
			if hasCopies {
				c.eachChunk(func(obj chunk.Object, index uint32) {
					_ = receiver.Node.Fetch(t.Context(), obj, index, evict.Arrival{}, chunk.NodeIdentity)
				})
			}
			time.AfterFunc(lag, func() {
				receiver.evictCopies()
				receiver.view.Push(c.History.Current())
			})
			last := c.drain("n0", "n1")
			if last.FailedBytes != 0 {
				t.Errorf("Drain = %+v", last)
			}
			time.Sleep(lag)
		})
	}
}

func TestZoneDrainsToNothing(t *testing.T) {
	withCluster(t, shape{owners: 2, spares: 1, remote: 1, objects: 40, replicas: 1}, func(t *testing.T, c *testCluster) {
		c.drain("n0")
		c.checkPlacement("with one owner")
		if last := c.drain("n1"); !reflect.DeepEqual(last, Progress{}) {
			t.Errorf("Drain of the last owner = %+v, want nothing to migrate", last)
		}
		c.objects = nil // they went with the zone
	})
}

func TestLastOwnerReportsItsZonesPins(t *testing.T) {
	withCluster(t, shape{owners: 1, remote: 1, objects: 40, replicas: 1}, func(t *testing.T, c *testCluster) {
		for prefix, zone := range map[string]string{"1": "", "2": "remote", "uncached": ""} {
			pin := dataset.Rule{Dataset: evict.Dataset{Origin: "https://o", Bucket: "b", Prefix: prefix}, Zones: dataset.NewZones(zone)}
			if err := c.Nodes[0].Policy.Registry.Pin(t.Context(), []dataset.Rule{pin}, time.Hour, nil); err != nil {
				t.Fatal(err)
			}
		}
		var pinned int64
		for _, obj := range c.objects {
			if obj.Key[0] == '1' {
				pinned += obj.Size
			}
		}
		if last := c.drain("n0"); last.FailedBytes != pinned || !slices.Equal(last.LostPins, []string{"s3://b/1"}) {
			t.Errorf("Drain = %+v, want %d failed bytes of s3://b/1", last, pinned)
		}
		c.objects = nil // they went with the zone
	})
}

func TestDrainReportsUnconfirmedChunks(t *testing.T) {
	faults := map[string]func(*testCluster){
		"full":     func(c *testCluster) { c.nodes["n1"].Capacity.Store(0) },
		"frozen":   func(c *testCluster) { c.nodes["n1"].Frozen.Store(true) },
		"no owner": func(c *testCluster) { c.setState("n1", member.Restarting) },
	}
	for name, fault := range faults {
		withCluster(t, shape{owners: 2, objects: 40, replicas: 1}, func(t *testing.T, c *testCluster) {
			held := c.nodes["n0"].Used()
			defer c.mount("")()
			fault(c)
			if last := c.drain("n0"); !reflect.DeepEqual(last, Progress{TotalBytes: held, FailedBytes: held}) {
				t.Errorf("%s: Drain = %+v, want %d failed bytes", name, last, held)
			}
			c.objects = nil // they are lost
		})
	}
}

func TestDrainOutlastsABriefLackOfRoom(t *testing.T) {
	withCluster(t, shape{owners: 2, objects: 40, replicas: 1}, func(t *testing.T, c *testCluster) {
		defer c.mount("")()
		receiver := c.nodes["n1"]
		receiver.refusals.Store(3)
		if last := c.drain("n0"); last.FailedBytes != 0 || receiver.refusals.Load() > 0 {
			t.Errorf("Drain = %+v, with %d refusals left", last, receiver.refusals.Load())
		}
	})
}

// mount claims a prefix until release is called.
func (c *testCluster) mount(prefix string) (release func()) {
	claim := dataset.Rule{Dataset: evict.Dataset{Origin: "https://o", Bucket: "b", Prefix: prefix}}
	return c.Nodes[0].Policy.Registry.Claim(c.t.Context(), claim)
}

func TestDrainMovesDataInUseFirst(t *testing.T) {
	withCluster(t, shape{owners: 2, objects: 40, replicas: 1}, func(t *testing.T, c *testCluster) {
		defer c.mount("1")()
		c.objects = slices.DeleteFunc(c.objects, func(obj chunk.Object) bool { return obj.Key[0] != '1' })
		var inUse int64
		c.eachChunk(func(obj chunk.Object, index uint32) {
			if c.nodes["n0"].has(obj, index) {
				inUse += datasettest.ChunkBytes
			}
		})
		c.nodes["n1"].Capacity.Store(c.nodes["n1"].Used() + inUse)
		held := c.nodes["n0"].Used()
		want := Progress{DoneBytes: inUse, TotalBytes: held, DroppedBytes: held - inUse}
		if last := c.drain("n0"); !reflect.DeepEqual(last, want) {
			t.Errorf("Drain = %+v, want %+v", last, want)
		}
	})
}

func TestChangeReadsOnlyReassignedObjects(t *testing.T) {
	withCluster(t, shape{owners: 5, spares: 2, objects: 200, replicas: 1}, func(t *testing.T, c *testCluster) {
		for _, obj := range c.objects { // a cache reads all striped objects
			for _, n := range c.nodes {
				if obj.Size > c.Layout.StripeThreshold {
					_, _ = n.Evict(obj)
				}
			}
		}
		c.objects = slices.DeleteFunc(c.objects, func(o chunk.Object) bool { return o.Size > c.Layout.StripeThreshold })
		c.setState("n6", member.Down) // it owns nothing
		c.setState("n0", member.Restarting)
		time.Sleep(time.Minute)
		for _, n := range c.nodes {
			if n.walks.Load() != 0 {
				t.Errorf("%s scanned its cache after changes that take nothing from it", n.ID)
			}
		}
		c.setState("n0", member.Alive)
		time.Sleep(time.Minute)
		before := c.History.Current()
		c.change("n5", joins)
		time.Sleep(2 * time.Minute)
		var surplus int64
		for _, n := range c.nodes {
			surplus += n.visits.Load()
		}
		for _, obj := range c.objects {
			if !slices.Equal(c.holders(before, obj, 0), c.holders(c.History.Current(), obj, 0)) {
				surplus--
			}
		}
		if surplus != 0 {
			t.Errorf("the nodes read %d objects whose owner did not change", surplus)
		}
	})
}

func TestCapacityFollowsSignificantChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var measured, advertised atomic.Int64
		measured.Store(1000)
		c := NewCapacity(measured.Load, discard)
		advertised.Store(c.Bytes())
		go func() {
			c.Run(t.Context(), func(_ context.Context, n int64) error {
				advertised.Store(n)
				return nil
			})
		}()
		for _, step := range []struct{ measured, want int64 }{{1100, 1000}, {500, 500}, {520, 500}, {900, 900}, {0, 1}} {
			measured.Store(step.measured)
			time.Sleep(2 * capacityInterval)
			if got := advertised.Load(); got != step.want {
				t.Errorf("%+v: advertised %d", step, got)
			}
		}
	})
}
