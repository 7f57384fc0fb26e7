package rebalance

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
)

const testRate = datasettest.ChunkBytes // per second

var discard = slog.New(slog.DiscardHandler)

type testCluster struct {
	*datasettest.Cluster
	rebalancers []*Rebalancer
	objects     []chunk.Object
}

// withData runs test on six nodes in two racks, with a cached dataset and no origin. Node n5 owns
// nothing at first.
func withData(t *testing.T, replicas int, test func(*testing.T, *testCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &testCluster{Cluster: datasettest.New(6)}
		defer c.Close()
		members := c.Members()
		for i := range members {
			members[i].Rack, members[i].NoOwner = fmt.Sprint(i%2), i == 5
		}
		c.SetMembers(members)
		rule := dataset.Replication{Dataset: evict.Dataset{Origin: "https://o", Bucket: "b"}, Replicas: replicas}
		if err := c.Nodes[0].Policy.Registry.Replicate(t.Context(), []dataset.Replication{rule}, 100*time.Hour); err != nil {
			t.Fatal(err)
		}
		for i := range int64(40) {
			c.objects = append(c.objects, chunk.Object{Origin: "https://o", Bucket: "b", Key: fmt.Sprint(i), ETag: "e", Size: (1 + i%4) * datasettest.ChunkBytes})
		}
		for _, n := range c.Nodes {
			c.eachChunk(func(obj chunk.Object, index uint32) {
				if n.Policy.Owns(obj, obj.ID(), index*c.Layout.BlocksPerChunk()) {
					_ = n.Fetch(t.Context(), obj, index, chunk.Bulk, chunk.NodeIdentity)
				}
			})
			r := New(Config{Endpoint: n.Endpoint, Policy: n.Policy, Store: n, Members: c.Members, BytesPerSecond: testRate, Logger: discard})
			c.rebalancers = append(c.rebalancers, r)
			n.Go(r.Run)
		}
		c.FailOrigin(func(chunk.Object) error { return objstore.ErrUnavailable })
		synctest.Wait()
		test(t, c)
		c.eachChunk(func(obj chunk.Object, index uint32) {
			copies, racks := c.Copies(obj, index), make(map[string]bool)
			for _, id := range dataset.Holders(c.History.Current(), c.Layout.Key(obj, obj.ID(), index), replicas, dataset.Alive) {
				if slices.Contains(copies, id) {
					racks[c.History.Current().Member(id).Rack] = true
				}
			}
			if len(racks) != replicas {
				t.Fatalf("chunk %d of %s is on %v, want its holders in %d racks", index, obj.Key, copies, replicas)
			}
		})
	})
}

func (c *testCluster) eachChunk(visit func(chunk.Object, uint32)) {
	for _, obj := range c.objects {
		for index := range c.Layout.Chunks(obj.Size) {
			visit(obj, index)
		}
	}
}

func (c *testCluster) used() (total int64) {
	for _, n := range c.Nodes {
		total += n.Used()
	}
	return total
}

func TestNewOwnerReceivesAtLimitedRate(t *testing.T) {
	withData(t, 1, func(t *testing.T, c *testCluster) {
		c.Update("n5", func(m *member.Member) { m.NoOwner = false })
		time.Sleep(settleTime + 4*time.Second)
		if got := c.Nodes[5].Used(); got == 0 || got > 5*testRate {
			t.Errorf("five senders moved %d bytes in 4 s at %d bytes/s", got, testRate)
		}
		time.Sleep(time.Minute)
	})
}

func TestUnresponsiveOwnerIsRetried(t *testing.T) {
	withData(t, 2, func(_ *testing.T, c *testCluster) {
		c.Nodes[5].Frozen.Store(true)
		c.Update("n5", func(m *member.Member) { m.NoOwner = false })
		time.Sleep(time.Minute)
		c.Nodes[5].Frozen.Store(false)
		time.Sleep(5 * time.Minute)
	})
}

// SEMANTICS W4: `warm --replicas N` stores each chunk on N nodes, in different racks where
// possible. After a node fails, the cluster restores the copies from the remaining ones, without
// the origin.
func TestReplicasAreRepairedAfterEachFailure(t *testing.T) {
	withData(t, 2, func(_ *testing.T, c *testCluster) {
		for _, n := range c.Nodes[:3] {
			c.Kill(n.Node)
			time.Sleep(2 * time.Minute)
		}
	})
}

func TestLostDiskIsRepaired(t *testing.T) {
	withData(t, 2, func(_ *testing.T, c *testCluster) {
		for _, obj := range c.objects {
			_, _ = c.Nodes[0].Evict(obj)
		}
		time.Sleep(repairInterval + 2*time.Minute)
	})
}

func TestRestartMovesNothing(t *testing.T) {
	withData(t, 2, func(t *testing.T, c *testCluster) {
		before := c.used()
		for _, state := range []member.State{member.Restarting, member.Alive} {
			c.Update("n0", func(m *member.Member) { m.State = state })
			time.Sleep(time.Minute)
		}
		if moved := c.used() - before; moved != 0 {
			t.Errorf("a restart moved %d bytes", moved)
		}
	})
}

func TestDrainMovesReplicasAtFullSpeed(t *testing.T) {
	withData(t, 2, func(t *testing.T, c *testCluster) {
		c.Update("n0", func(m *member.Member) { m.Draining = true })
		start := time.Now()
		var last Progress
		err := c.rebalancers[0].Drain(t.Context(), func(p Progress) error { last = p; return nil })
		if err != nil || last.DoneBytes == 0 || last.DoneBytes != last.TotalBytes || time.Since(start) > 2*time.Second {
			t.Errorf("Drain = %+v, %v after %v", last, err, time.Since(start))
		}
		c.Kill(c.Nodes[0].Node)
		time.Sleep(time.Minute)
	})
}

func TestCapacityFollowsSignificantChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var measured, advertised atomic.Int64
		measured.Store(1000)
		c := NewCapacity(measured.Load, discard)
		advertised.Store(c.Bytes())
		go func() {
			_ = c.Run(t.Context(), func(_ context.Context, n int64) error {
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
