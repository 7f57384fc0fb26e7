package dataset_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/ring"
)

type cluster = datasettest.Cluster

func withCluster(t *testing.T, size int, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := datasettest.New(size)
		defer c.Close()
		time.Sleep(5 * time.Second)
		test(t, c)
	})
}

func prefix(p string) evict.Dataset {
	return evict.Dataset{Origin: "https://o", Bucket: "b", Prefix: p}
}

func object(key string) chunk.Object { return chunk.Object{Origin: "https://o", Bucket: "b", Key: key} }

func expectClass(t *testing.T, nodes []*datasettest.Node, key string, want evict.Class) {
	t.Helper()
	for _, n := range nodes {
		if got, _ := n.Policy.Classify(object(key), object(key).ID()); got != want {
			t.Fatalf("%s: %q is %v, want %v", n.ID, key, got, want)
		}
	}
}

func pin(t *testing.T, n *datasettest.Node, p string, bytes int64) error {
	return n.Policy.Registry.Pin(t.Context(), []dataset.Rule{{Dataset: prefix(p), Bytes: bytes}}, time.Hour, map[dataset.Zones]int64{dataset.AllZones: 100})
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestClaimLastsWhileAnyNodeHoldsIt(t *testing.T) {
	withCluster(t, 10, func(t *testing.T, c *cluster) {
		claim := dataset.Rule{Dataset: prefix("a/")}
		first := c.Nodes[0].Policy.Registry.Claim(t.Context(), claim)
		second := c.Nodes[1].Policy.Registry.Claim(t.Context(), claim)
		c.Nodes[9].Policy.Registry.Claim(t.Context(), dataset.Rule{Dataset: prefix("crashed/")})
		c.Kill(c.Nodes[9].Node)
		first()
		for range dataset.ClaimTTL/time.Second + 5 {
			time.Sleep(time.Second)
			expectClass(t, c.Nodes[:9], "a/x", evict.Protected)
		}
		expectClass(t, c.Nodes[:9], "crashed/x", evict.Idle)
		second()
		time.Sleep(dataset.ReleaseDelay)
		expectClass(t, c.Nodes[:9], "a/x", evict.Idle)
	})
}

// SEMANTICS K9: One tenant's quota or cache policy never limits what others can cache with another mount, `shardwell
// get` or `shardwell warm`.
func TestRestrictiveClaimDoesNotAffectOthers(t *testing.T) {
	for _, attack := range []dataset.Rule{{QuotaBytes: 1, Tenant: "x"}, {QuotaBytes: 1, Policy: evict.LRU, Tenant: "x"}, {Policy: evict.None, Tenant: "x"}} {
		withCluster(t, 1, func(t *testing.T, c *cluster) {
			policy, registry := c.Nodes[0].Policy, c.Nodes[0].Policy.Registry
			attack.Dataset = prefix("")
			registry.Claim(t.Context(), attack,
				dataset.Rule{Dataset: prefix("node/")},
				dataset.Rule{Dataset: prefix("tenant/"), Tenant: "y"},
				dataset.Rule{Dataset: prefix("quota/"), Tenant: "y", QuotaBytes: 15},
				dataset.Rule{Dataset: prefix("job/"), Job: "j"})
			check(t, pin(t, c.Nodes[0], "pin/", 1))
			registry.Exempt(t.Context(), object("get/x"))
			cached := func(key string) bool {
				class, _ := policy.Classify(object(key), object(key).ID())
				return class > evict.Idle && policy.Admits(object(key), object(key).ID(), 10)
			}
			for _, key := range []string{"node/x", "tenant/x", "quota/x", "job/x", "pin/x", "get/x"} {
				if _, rotates := policy.Rotates(object(key)); !cached(key) || rotates {
					t.Errorf("%+v restricts %s", attack, key)
				}
			}
			if cached("own/x") || cached("quota/y") {
				t.Errorf("%+v: a mount's own limit was not enforced", attack)
			}
		})
	}
}

// SEMANTICS K9: One tenant's quota or cache policy never limits what others can cache with another mount, `shardwell
// get` or `shardwell warm`.
func TestTenantCannotLiftAdministratorPolicy(t *testing.T) {
	for _, attack := range []dataset.Rule{{}, {QuotaBytes: 1 << 40}, {Policy: evict.LRU}} {
		withCluster(t, 2, func(t *testing.T, c *cluster) {
			policy := c.Nodes[0].Policy
			policy.Registry.Claim(t.Context(),
				dataset.Rule{Dataset: prefix("quota/"), QuotaBytes: 1},
				dataset.Rule{Dataset: prefix("lru/"), Policy: evict.LRU},
				dataset.Rule{Dataset: prefix("none/"), Policy: evict.None})
			admits := func() bool { return policy.Admits(object("quota/x"), object("quota/x").ID(), 10) }
			verify := func() {
				time.Sleep(dataset.ReleaseDelay)
				expectClass(t, c.Nodes, "lru/x", evict.Recent)
				expectClass(t, c.Nodes, "none/x", evict.NoStore)
				if admits() {
					t.Errorf("%+v lifted the quota", attack)
				}
			}
			attack.Dataset, attack.Tenant = prefix(""), "x"
			release := c.Nodes[1].Policy.Registry.Claim(t.Context(), attack)
			verify()
			release()
			verify() // an expired claim stays in the table
			policy.Registry.Exempt(t.Context(), object("quota/x"))
			if !admits() {
				t.Error("the quota applies to an exempt object")
			}
		})
	}
}

func TestExemptKeepsTenantDataProtected(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		registry := c.Nodes[0].Policy.Registry
		registry.Claim(t.Context(), dataset.Rule{Dataset: prefix("a/"), QuotaBytes: 100, Tenant: "x"})
		registry.Exempt(t.Context(), object("a/x"))
		expectClass(t, c.Nodes, "a/y", evict.Protected)
	})
}

func TestTenantsCannotFillTheClaimTable(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		registry := c.Nodes[0].Policy.Registry
		var flood []dataset.Rule
		for i := range 5000 {
			flood = append(flood, dataset.Rule{Dataset: prefix(fmt.Sprint(i, "/")), Tenant: "x"})
		}
		registry.Claim(t.Context(), flood...)
		registry.Claim(t.Context(), dataset.Rule{Dataset: prefix("other/"), Tenant: "y"})
		expectClass(t, c.Nodes, "other/x", evict.Protected)
		expectClass(t, c.Nodes, "300/x", evict.Idle)
	})
}

// SEMANTICS K2: Until its pin expires, a pinned dataset is the last data to be evicted. A new pin that does not fit
// alongside the existing pins is rejected, and the error gives the sizes involved. Pinned data that is evicted, or lost
// with a disk or a node, is reported as missing, and is loaded again when there is room.
func TestPins(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *cluster) {
		check(t, pin(t, c.Nodes[0], "p/", 70))
		expectClass(t, c.Nodes, "p/x", evict.Pinned)
		if err, ok := errors.AsType[*dataset.PinError](pin(t, c.Nodes[1], "q/", 40)); !ok || err.NeedBytes != 40 || err.FreeBytes != 30 {
			t.Errorf("oversized pin: %v", err)
		}
		c.Nodes[1].Policy.Registry.Unpin(t.Context(), []evict.Dataset{prefix("p/")}, "", dataset.AllZones)
		expectClass(t, c.Nodes, "p/x", evict.Idle)
		check(t, pin(t, c.Nodes[0], "q/", 40))
		time.Sleep(time.Hour + 2*time.Second)
		expectClass(t, c.Nodes, "q/x", evict.Idle)
	})
}

func TestPinsOfOneDatasetReserveTheLargestSize(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		n := c.Nodes[0]
		check(t, pin(t, n, "p/", 70))
		check(t, n.Policy.Registry.Pin(t.Context(), []dataset.Rule{{Dataset: prefix("p/"), Bytes: 50, Snapshot: "v1"}}, 2*time.Hour, map[dataset.Zones]int64{dataset.AllZones: 100}))
		if pin(t, n, "q/", 31) == nil {
			t.Error("a smaller snapshot reduced the reservation")
		}
		check(t, pin(t, n, "q/", 30))
	})
}

// A zone with one owner stores one copy, so a pin of two must not seem too large to reload.
func TestPinsShareNoCapacityForReplicasWithoutOwners(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		registry := c.Nodes[0].Policy.Registry
		check(t, pin(t, c.Nodes[0], "p/", 70))
		check(t, pin(t, c.Nodes[0], "q/", 10))
		replicated := []dataset.Rule{{Dataset: prefix("p/"), Replicas: 2}, {Dataset: prefix("q/part/"), Replicas: 2}}
		check(t, registry.Replicate(t.Context(), replicated, time.Hour))
		for owners, want := range map[int]int64{1: 10, 2: 80} {
			if got := registry.SharedPinBytes("", owners); got != want {
				t.Errorf("with %d owners, the pins share %d bytes, want %d", owners, got, want)
			}
		}
	})
}

// The oracle counts the files, of one byte each, that any pin covers.
func TestOverlappingPinsReserveEachFileOnce(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	const files, capacity = 128, 70
	file := func(i int) evict.Dataset {
		return evict.Dataset{Origin: fmt.Sprint(i % 2), Bucket: fmt.Sprint(i / 2 % 2), Prefix: fmt.Sprintf("%05b", i/4)}
	}
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		var pinnedUntil [files]time.Time
		for range 200 {
			rule := dataset.Rule{Dataset: file(r.IntN(files)), Snapshot: strings.Repeat("v", r.IntN(2))}
			rule.Dataset.Prefix = rule.Dataset.Prefix[:r.IntN(6)]
			ttl := time.Duration(2+5*r.IntN(30)) * time.Second
			next := pinnedUntil
			total := 0
			for i := range files {
				if rule.Dataset.Contains(file(i)) {
					rule.Bytes++
					next[i] = time.Now().Add(max(ttl, time.Until(next[i])))
				}
				if next[i].After(time.Now()) {
					total++
				}
			}
			err := c.Nodes[0].Policy.Registry.Pin(t.Context(), []dataset.Rule{rule}, ttl, map[dataset.Zones]int64{dataset.AllZones: capacity})
			if (err == nil) != (total <= capacity) {
				t.Fatalf("pinning %v, for %d files in total: %v", rule.Dataset, total, err)
			}
			if err == nil {
				pinnedUntil = next
			}
			time.Sleep(5 * time.Second)
		}
	})
}

func TestPinIsSavedByNeighborsBeforeItReturns(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, c *cluster) {
		time.Sleep(time.Second / 2) // between two periodic saves
		check(t, pin(t, c.Nodes[0], "durable/", 1))
		for _, n := range c.Nodes {
			saved, err := n.State.ReadState("rules", 1<<20)
			if !strings.Contains(string(saved), "durable/") {
				t.Errorf("%s has saved %q, %v", n.ID, saved, err)
			}
		}
	})
}

func TestPinsAndReplicationsAreBounded(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		registry := c.Nodes[0].Policy.Registry
		var pins []dataset.Rule
		var rules []dataset.Rule
		for i := range 6144/2 + 1 {
			pins = append(pins, dataset.Rule{Dataset: prefix(fmt.Sprint(i, "/"))})
			rules = append(rules, dataset.Rule{Dataset: pins[i].Dataset, Replicas: 2})
		}
		check(t, registry.Pin(t.Context(), pins[1:], time.Hour, map[dataset.Zones]int64{dataset.AllZones: 1}))
		check(t, registry.Replicate(t.Context(), rules[1:], time.Hour))
		if pin(t, c.Nodes[0], "0/", 0) == nil || registry.Replicate(t.Context(), rules[:1], time.Hour) == nil {
			t.Error("a full table accepted another entry")
		}
		check(t, pin(t, c.Nodes[0], "1/", 0))
		registry.Unpin(t.Context(), []evict.Dataset{prefix("1/")}, "", dataset.AllZones)
		check(t, pin(t, c.Nodes[0], "0/", 0))
	})
}

func TestStateSurvivesRestart(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		state := c.Nodes[0].State
		restart := func() {
			c.Nodes[0].Stop()
			time.Sleep(2 * dataset.ClaimTTL)
			c.Nodes[0] = c.NewNode(c.Start("n0"), state)
		}
		c.Nodes[0].Policy.Registry.Claim(t.Context(), dataset.Rule{Dataset: prefix("mounted/")})
		check(t, pin(t, c.Nodes[0], "\xff/", 1))
		check(t, c.Nodes[0].Policy.Registry.Replicate(t.Context(), []dataset.Rule{{Dataset: prefix("r/"), Replicas: 3}}, time.Hour))
		restart()
		expectClass(t, c.Nodes, "mounted/x", evict.Protected)
		expectClass(t, c.Nodes, "\xff/x", evict.Pinned)
		if got := c.Nodes[0].Policy.Replicas(object("r/x")); got != 3 {
			t.Errorf("replicas = %d, want 3", got)
		}
		for _, damaged := range []string{"", "{", "\x00\x01"} {
			check(t, state.WriteState("rules", []byte(damaged)))
			restart()
			expectClass(t, c.Nodes, "\xff/x", evict.Idle)
		}
	})
}

func TestHungDiskDoesNotBlockClaims(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		state := &datasettest.State{Gate: make(chan struct{})}
		defer close(state.Gate)
		c.Nodes[0].Stop()
		c.Nodes[0] = c.NewNode(c.Start("n0"), state)
		for _, p := range []string{"a/", "b/"} {
			c.Nodes[0].Policy.Registry.Claim(t.Context(), dataset.Rule{Dataset: prefix(p)})
			expectClass(t, c.Nodes, p, evict.Protected)
			time.Sleep(time.Minute)
		}
	})
}

func TestStaleVersionsAreDroppedAfterLocalTTL(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, c *cluster) {
		start := time.Now()
		var dropped [3]atomic.Int64 // minutes, plus one
		for i, ttl := range []time.Duration{0, time.Minute, time.Hour} {
			n := c.Nodes[i]
			drop := func(chunk.Object) { dropped[i].Add(1 + int64(time.Since(start)/time.Minute)) }
			n.Go(func(ctx context.Context) {
				n.Policy.Stale.Run(ctx, func() time.Duration { return ttl }, drop)
			})
		}
		c.Nodes[0].Policy.Stale.Add([]chunk.Object{object("k")})
		time.Sleep(time.Second)
		expectClass(t, c.Nodes, "k", evict.Stale)
		time.Sleep(11 * time.Minute)
		expectClass(t, c.Nodes, "k", evict.Idle)
		for i, want := range []int64{0, 1, 10} {
			if got := dropped[i].Load() - 1; got != want {
				t.Errorf("n%d dropped the version after %d minutes, want %d", i, got, want)
			}
		}
	})
}

// SEMANTICS F4: After `shardwell refresh URI`, the next `open` of a file under URI queries the origin, on every node
// and for every endpoint. A node that misses the command applies it later, if it reconnects within an hour.
func TestFrozenMemberAppliesRefreshLater(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, c *cluster) {
		var calls [3]atomic.Int64
		var v *dataset.Invalidator
		for i, n := range c.Nodes {
			v = dataset.NewInvalidator(n.Endpoint, n.Overlay, c.Members, func(context.Context, objstore.Refresh) (int, error) {
				return int(calls[i].Add(1)), nil
			}, slog.New(slog.DiscardHandler))
			n.Go(v.Run)
		}
		c.Nodes[0].Frozen.Store(true)
		start := time.Now()
		count, deferred, err := v.InvalidatePeers(t.Context(), objstore.Refresh{Bucket: objstore.Bucket{Name: "b"}, Prefix: "p/"})
		if count != 1 || len(deferred) != 1 || err != nil || time.Since(start) > 2*time.Second {
			t.Errorf("InvalidatePeers = %d, %q, %v after %v", count, deferred, err, time.Since(start))
		}
		time.Sleep(time.Minute)
		c.Nodes[0].Frozen.Store(false)
		time.Sleep(time.Minute)
		if calls[0].Load() != 1 || calls[1].Load() != 1 {
			t.Errorf("members invalidated %d and %d times, want once each", calls[0].Load(), calls[1].Load())
		}
	})
}

func TestHoldersOutlastScaleDown(t *testing.T) {
	members := []ring.Member{{ID: "a"}, {ID: "b"}}
	for i := range 200 {
		members = append(members, ring.Member{ID: fmt.Sprint(i), State: ring.Restarting})
	}
	table, err := ring.Build(nil, members)
	check(t, err)
	for i := range 200 {
		holders := dataset.Holders(table, ring.KeyOfName(fmt.Sprint(i)), 2, dataset.Alive)
		if len(holders) != 2 {
			t.Fatalf("holders = %v, want both live members", holders)
		}
	}
}

func TestHoldersSpanRacksAndAreStable(t *testing.T) {
	for _, racks := range []int{1, 2, 5} {
		var members []ring.Member
		for i := range 40 {
			members = append(members, ring.Member{ID: fmt.Sprint(i), Rack: fmt.Sprint(i % racks)})
		}
		table, err := ring.Build(nil, members)
		check(t, err)
		for i := range 2000 {
			key := ring.KeyOfName(fmt.Sprint(i))
			holders := dataset.Holders(table, key, 3, dataset.Alive)
			lost := holders[i%3]
			after := dataset.Holders(table, key, 3, func(m *ring.Member) bool { return m.ID != lost })
			used := make(map[string]bool)
			for _, id := range holders {
				used[table.Member(id).Rack] = true
				if id != lost && !slices.Contains(after, id) {
					t.Fatalf("losing %s changed the holders from %v to %v", lost, holders, after)
				}
			}
			if holders[0] != table.Owner(key).ID || len(used) != min(3, racks) {
				t.Fatalf("%d racks: holders %v use %d", racks, holders, len(used))
			}
		}
	}
}
