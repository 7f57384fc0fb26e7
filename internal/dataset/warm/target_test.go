package warm

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
)

const testListBytes = 64 << 10

// limitMemory lets a single tenant have half of testListBytes on each node.
func (c *testCluster) limitMemory() {
	for _, b := range c.budgets {
		b.SetLimit(budget.Memory, testListBytes*5/4)
	}
}

// openSource treats access as a prefix of the test bucket.
func (c *testCluster) openSource(_ context.Context, access []byte) (*Source, error) {
	return &Source{Bucket: testBucket, Prefix: string(access), Identity: "tenant", Metadata: c, Close: func() {}}, nil
}

func newTarget(tenant, name string) *Target {
	return &Target{Name: tenant + "/" + name, Tenant: tenant, Access: []byte("d/"), RefreshInterval: durationpb.New(time.Hour), LimitBytes: 1 << 40}
}

// syncUntil polls a target once a second until it has the wanted phase.
func (c *testCluster) syncUntil(target *Target, want string) (s *Status) {
	c.t.Helper()
	var err error
	for range 400 {
		time.Sleep(time.Second)
		s, err = c.services[0].Sync(c.t.Context(), target)
		if err == nil && s.Phase == want {
			return s
		}
	}
	c.t.Fatalf("status = %+v, %v; want phase %s", s, err, want)
	return s
}

// class returns the eviction class of d/0 after changes have spread.
func (c *testCluster) class() evict.Class {
	time.Sleep(5 * time.Second)
	obj := object("b", "d/0", mib)
	class, _ := c.Nodes[len(c.Nodes)-1].Policy.Classify(obj, obj.ID())
	return class
}

func TestTargetPlacement(t *testing.T) {
	withCluster(t, 4, numbered("d/%d", 40), func(t *testing.T, c *testCluster) {
		target := newTarget("a", "x")
		target.Replicas = 2
		s := c.syncUntil(target, PhaseCached)
		expect(t, "objects, bytes and cached bytes", []int64{s.Objects, s.Bytes, s.CachedBytes}, []int{40, 40 * mib, 80 * mib})
		expect(t, "owners", c.owners("d/0"), 2)

		target.Revision, target.Replicas, target.EveryNode, target.Nodes = "2", 0, true, []string{"n1", "n2", "unknown"}
		s = c.syncUntil(target, PhaseCached)
		expect(t, "full copies", s.FullCopies, "[n1 n2]")
		expect(t, "reserved bytes", c.Nodes[0].Policy.Registry.Reservations()[0].Bytes, 120*(mib+4096)) // with sidecars
		expect(t, "origin bytes", c.OriginBytes.Load(), 40*mib)

		target.Nodes = []string{"unknown"}
		c.syncUntil(target, PhaseNoNodes)
		expect(t, "class without nodes", c.class(), evict.Idle)
		target.Revision, target.Replicas, target.EveryNode, target.Nodes = "3", 5, false, nil
		c.syncUntil(target, PhaseNoNodes)
	})
}

func TestTargetReportsAndRepairsLoss(t *testing.T) {
	withCluster(t, 3, numbered("d/%d", 20), func(t *testing.T, c *testCluster) {
		target := newTarget("a", "x")
		c.syncUntil(target, PhaseCached)
		for _, n := range c.Nodes {
			n.Evict(object("b", "d/3", mib))
		}
		expect(t, "cached bytes", c.syncUntil(target, PhaseDataLost).CachedBytes, 19*mib)
		expect(t, "listings before the repair", c.lists.Load(), 1)
		c.syncUntil(target, PhaseCached)
		expect(t, "origin bytes", c.OriginBytes.Load(), 21*mib)
	})
}

// coordinatedBy returns a target whose coordinator is the given member.
func (c *testCluster) coordinatedBy(id string) *Target {
	for i := 0; ; i++ {
		if target := newTarget("a", fmt.Sprint(i)); c.services[0].targets.coordinator(target.Name) == id {
			return target
		}
	}
}

func TestTargetWaitsForAbsentMember(t *testing.T) {
	for state, phase := range map[member.State]string{member.Restarting: PhaseRestarting, member.Down: PhaseDataLost} {
		for _, interval := range []time.Duration{time.Hour, time.Second} { // the second lists in every pass
			withCluster(t, 3, numbered("d/%d", 30), func(t *testing.T, c *testCluster) {
				target := c.coordinatedBy("n0")
				target.RefreshInterval = durationpb.New(interval)
				c.syncUntil(target, PhaseCached)
				c.Update("n2", func(m *member.Member) { m.State = state })
				for range 60 {
					c.syncUntil(target, phase)
				}
				expect(t, "origin bytes", c.OriginBytes.Load(), 30*mib)
				c.syncUntil(target, PhaseCached) // the member does not return
			})
		}
	}
}

func TestTargetSurvivesItsCoordinator(t *testing.T) {
	withCluster(t, 3, numbered("d/%d", 30), func(t *testing.T, c *testCluster) {
		target := c.coordinatedBy("n1")
		target.Replicas = 2
		c.syncUntil(target, PhaseCached)
		c.Kill(c.Nodes[1].Node)
		expect(t, "nodes", c.syncUntil(target, PhaseCached).Nodes, 2)
		expect(t, "origin bytes", c.OriginBytes.Load(), 30*mib)
	})
}

func TestTargetRefresh(t *testing.T) {
	withCluster(t, 2, numbered("d/%d", 4), func(t *testing.T, c *testCluster) {
		target := newTarget("a", "x")
		target.RefreshInterval = durationpb.New(time.Minute)
		c.syncUntil(target, PhaseCached)
		c.mu.Lock()
		c.files["d/new"] = mib
		c.mu.Unlock()
		expect(t, "objects before the refresh", c.syncUntil(target, PhaseCached).Objects, 4)
		time.Sleep(time.Minute)
		expect(t, "cached bytes after the refresh", c.syncUntil(target, PhaseCached).CachedBytes, 5*mib)

		c.failMetadata(func(string, string) error { return objstore.ErrUnavailable })
		time.Sleep(time.Minute)
		expect(t, "outage reported", c.syncUntil(target, PhaseCached).ListError != "", true)
		expect(t, "class during an outage", c.class(), evict.Reserved)

		c.failMetadata(func(string, string) error { return objstore.ErrPermission })
		expect(t, "objects after revocation", c.syncUntil(target, PhaseAccessDenied).Objects, 0)
		expect(t, "class after revocation", c.class(), evict.Idle)
	})
}

func TestTargetFailuresAreRetried(t *testing.T) {
	withCluster(t, 2, numbered("d/%d", 20), func(t *testing.T, c *testCluster) {
		target := newTarget("a", "x")
		c.Nodes[1].Capacity.Store(mib)
		for range 60 {
			c.syncUntil(target, PhaseNoSpace)
		}
		expect(t, "listings in a minute", c.lists.Load(), 4)
		c.Nodes[1].Capacity.Store(1 << 40)
		c.FailOrigin(func(chunk.Object) error { return objstore.ErrPermission })
		c.syncUntil(target, PhaseAccessDenied)
		c.FailOrigin(func(chunk.Object) error { return nil })
		expect(t, "error", c.syncUntil(target, PhaseCached).Error, "")

		target.Revision, target.Access = "2", []byte("d/{0..3}") // not a pattern
		c.syncUntil(target, PhaseNotFound)
		target.Access = nil
		if _, err := c.services[0].Sync(t.Context(), target); err == nil {
			t.Error("Sync accepted a target without access")
		}
	})
}

func TestConcurrentTargetsShareTheLimit(t *testing.T) {
	withCluster(t, 5, numbered("d/%d", 10), func(t *testing.T, c *testCluster) {
		limited := func(tenant string, i int) *Target {
			target := newTarget(tenant, fmt.Sprint(i))
			target.Replicas, target.LimitBytes = 2, 70*mib
			return target
		}
		var calls sync.WaitGroup
		for i := range 20 {
			calls.Go(func() { c.services[i%5].Sync(t.Context(), limited("a", i)) })
		}
		calls.Wait()
		time.Sleep(time.Second)
		admitted := c.services[0].Targets()
		expect(t, "admitted targets", len(admitted), 3)
		c.syncUntil(limited("b", 0), PhaseCached)
		c.syncUntil(limited("a", 20), PhaseLimitExceeded)
		expect(t, "Release", c.services[0].Release(t.Context(), admitted[0]), nil)
		c.syncUntil(limited("a", 20), PhaseCached)

		lowered := limited("b", 0)
		lowered.LimitBytes = mib
		c.syncUntil(lowered, PhaseLimitExceeded)
		time.Sleep(time.Second)
		expect(t, "targets after lowering a limit", len(c.services[0].Targets()), 3)
	})
}

func TestTargetListingsAreBounded(t *testing.T) {
	withCluster(t, 1, numbered("d/%d", 1500), func(t *testing.T, c *testCluster) {
		c.limitMemory()
		c.syncUntil(newTarget("a", "1"), PhaseCached)
		c.syncUntil(newTarget("a", "2"), PhaseLimitExceeded)
		small := newTarget("b", "1")
		small.Access = []byte("d/14") // a later tenant has a smaller share
		c.syncUntil(small, PhaseCached)
		c.syncUntil(newTarget("c", "1"), PhaseLimitExceeded)
	})
}

// Failing targets have no listing or reservation, but they stay in the table.
func TestFailingTargetsAreBounded(t *testing.T) {
	withCluster(t, 1, numbered("d/%d", 1), func(t *testing.T, c *testCluster) {
		c.limitMemory()
		c.syncUntil(newTarget("modest", "first"), PhaseCached)
		for tenant, test := range map[string]struct{ accessBytes, want int }{
			"many": {1, maxTenantTargets}, "large": {testListBytes / 8, 4},
		} {
			admitted := 0
			for i := range test.want + 10 {
				target := newTarget(tenant, fmt.Sprint(i))
				target.Access = bytes.Repeat([]byte("x"), test.accessBytes)
				s, err := c.services[0].Sync(t.Context(), target)
				if err != nil || s.Phase != PhaseLimitExceeded {
					admitted++
				}
			}
			expect(t, "targets of "+tenant, admitted, test.want)
		}
		c.syncUntil(newTarget("modest", "second"), PhaseCached)
	})
}

func TestTargetPinsAreIndependent(t *testing.T) {
	withCluster(t, 2, numbered("d/%d", 4), func(t *testing.T, c *testCluster) {
		a, b, admin := newTarget("a", "x"), newTarget("b", "x"), &Target{Sources: []string{"s3://b/d/"}, PinFor: durationpb.New(time.Minute)}
		a.Pin, a.Replicas, b.Pin = true, 2, true
		c.run(admin, PhaseCached)
		c.syncUntil(b, PhaseCached)
		expect(t, "Release", c.services[0].Release(t.Context(), b.Name), nil)
		expect(t, "class with the administrator's pin", c.class(), evict.Pinned)

		c.syncUntil(a, PhaseCached)
		c.syncUntil(b, PhaseCached)
		c.apply(Unpin, admin)
		expect(t, "Release", c.services[0].Release(t.Context(), b.Name), nil)
		expect(t, "class with another tenant's pin", c.class(), evict.Pinned)
		expect(t, "owners", c.owners("d/0"), 2)

		release := c.Nodes[0].Policy.Registry.Claim(t.Context(), dataset.Rule{
			Dataset: evict.Dataset{Origin: testBucket.Origin, Bucket: testBucket.Name}, Policy: evict.LRU})
		expect(t, "class under the administrator's mount", c.class(), evict.Recent)
		release()
		expect(t, "class after the unmount", c.class(), evict.Pinned)
	})
}

// shortReservations makes an hour of a reservation last a minute.
type shortReservations struct{ *table }

func (s shortReservations) Reserve(ctx context.Context, req *warmpb.ReserveRequest) (*warmpb.ReserveResponse, error) {
	req.Ttl = durationpb.New(req.GetTtl().AsDuration() / 60)
	return s.table.Reserve(ctx, req)
}

func TestReservationIsSavedAndExpires(t *testing.T) {
	withCluster(t, 1, numbered("d/%d", 4), func(t *testing.T, c *testCluster) {
		n := c.Nodes[0]
		warmpb.RegisterTargetsServer(n.Endpoint, shortReservations{c.services[0].targets})
		target := newTarget("a", "x")
		target.Pin = true
		c.syncUntil(target, PhaseCached)
		time.Sleep(time.Minute)
		n.Stop()
		c.Nodes[0] = c.NewNode(c.Start(n.ID), n.State)
		time.Sleep(11 * time.Minute)
		expect(t, "class after a restart", c.class(), evict.Pinned)
		time.Sleep(time.Minute)
		expect(t, "class after the grace period", c.class(), evict.Idle)
	})
}

func TestFrequentListingsRenewRarely(t *testing.T) {
	withCluster(t, 2, numbered("d/%d", 4), func(t *testing.T, c *testCluster) {
		target := newTarget("a", "x")
		target.RefreshInterval = durationpb.New(time.Minute)
		seen := make(map[dataset.Rule]bool)
		for range 90 {
			c.syncUntil(target, PhaseCached)
			time.Sleep(time.Minute)
			seen[c.Nodes[1].Policy.Registry.Reservations()[0]] = true
		}
		expect(t, "listings", c.lists.Load(), 90)
		expect(t, "versions of the reservation", len(seen), 2)
	})
}

func TestTargetLimitWithExtremeSizes(t *testing.T) {
	for _, size := range []int64{1, 1 << 62} {
		withCluster(t, 2, map[string]int64{"d/0": size, "d/1": size}, func(t *testing.T, c *testCluster) {
			target := newTarget("a", "x")
			target.Replicas, target.LimitBytes = 2, 4*disk.NominalAllocation.UnitBytes-1
			c.syncUntil(target, PhaseLimitExceeded)
		})
	}
}

func TestTargetIgnoresReplacedMember(t *testing.T) {
	withCluster(t, 3, numbered("d/%d", 4), func(t *testing.T, c *testCluster) {
		c.Update("n2", func(m *member.Member) { m.Name, m.State = "n1", member.Down })
		target := newTarget("a", "x")
		target.EveryNode = true
		expect(t, "full copies", c.syncUntil(target, PhaseCached).FullCopies, "[n0 n1]")
	})
}
