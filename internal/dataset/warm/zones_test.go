package warm

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/peer/member"
)

const zoneFiles = 8

var threeZones = []string{"a", "a", "a", "b", "b", "", ""}

// wantZones checks the copies that each zone stores, and that exactly the nodes of the pinned zones pin them.
func (c *testCluster) wantZones(when string, copies map[string]int64, pinned map[string]bool) {
	c.t.Helper()
	time.Sleep(10 * time.Second) // rules spread
	stored := make(map[string]int64)
	for i, n := range c.Nodes {
		stored[threeZones[i]] += n.Used()
		obj := object("b", "d/0", mib)
		class, _ := n.Policy.Classify(obj, obj.ID())
		expect(c.t, when+": pinned on "+n.ID, class == evict.Pinned, pinned[threeZones[i]])
	}
	for zone, bytes := range stored {
		expect(c.t, fmt.Sprintf("%s: bytes in zone %q", when, zone), bytes, copies[zone]*zoneFiles*mib)
	}
}

// Any action, through any node, changes the zones that it names or that node's zone, and no others.
func TestActionsStayInTheirZones(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	withZones(t, threeZones, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
		copies := make(map[string]int64)
		pinned := make(map[string]bool)
		replicas := make(map[string]int64)
		for range 20 {
			node := random.IntN(len(c.Nodes))
			target := &Target{Sources: wholeBucket, Replicas: 1 + random.Int64N(2), PinFor: durationpb.New(time.Hour)}
			target.Zones = slices.DeleteFunc([]string{"", "a", "b"}, func(string) bool { return random.IntN(3) > 0 })
			zones := target.Zones
			if len(zones) == 0 {
				zones = threeZones[node : node+1]
			}
			action := []Action{Load, Load, Unpin, Evict}[random.IntN(4)]
			s := c.await(node, action, target, map[Action]string{Load: PhaseCached}[action])
			expect(t, "reported zones", slices.Sorted(maps.Keys(s.ZoneWantedBytes)), zones)
			for _, zone := range zones {
				pinned[zone] = action == Load
				switch action {
				case Load:
					copies[zone] = max(copies[zone], target.Replicas)
					replicas[zone] = max(replicas[zone], target.Replicas)
				case Evict:
					copies[zone] = 0
					replicas[zone] = 0
				default:
					replicas[zone] = 0
				}
			}
			if action != Load {
				elsewhere := slices.DeleteFunc([]string{"", "a", "b"}, func(zone string) bool { return !pinned[zone] })
				expect(t, "zones with other pins", fmt.Sprintf("%q", s.OtherPinZones), fmt.Sprintf("%q", elsewhere))
			}
			c.wantZones(fmt.Sprintf("%s of %q", action, zones), copies, pinned)
			for i, n := range c.Nodes {
				expect(t, "replicas on "+n.ID, n.Policy.Replicas(object("b", "d/0", mib)), max(1, replicas[threeZones[i]]))
			}
		}
	})
}

func TestZonesAreCheckedSeparately(t *testing.T) {
	withZones(t, threeZones, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
		for _, id := range []string{"n3", "n4"} {
			c.Update(id, func(m *member.Member) { m.CapacityBytes = mib })
		}
		for name, target := range map[string]*Target{
			"an unknown zone":   {Zones: []string{"c"}},
			"too many replicas": {Zones: []string{"a", "b"}, Replicas: 3},
			"zones and nodes":   {Zones: []string{"a"}, Nodes: []string{"n0"}},
			"too large a pin":   {Zones: []string{"a", "b"}, PinFor: durationpb.New(time.Hour)},
		} {
			target.Sources = wholeBucket
			s, err := c.try(0, Load, target)
			expect(t, name+" is refused", err != nil || s.Error != "", true)
		}
		c.wantZones("after the refusals", nil, nil)

		for _, id := range []string{"n3", "n4"} {
			c.Update(id, func(m *member.Member) { m.NoOwner = true })
		}
		c.await(3, Load, &Target{Sources: wholeBucket}, PhaseCached)
		c.wantZones("for a zone without owners", map[string]int64{"a": 1, "": 1}, nil)
		c.await(3, Load, &Target{Sources: wholeBucket, EveryNode: true}, PhaseCached)
		c.wantZones("on every node", map[string]int64{"a": 1, "b": 2, "": 1}, nil)
	})
}

func TestTargetCoversTheZonesOfItsNodes(t *testing.T) {
	withZones(t, threeZones, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
		const copyBytes = zoneFiles * mib
		target := newTarget("a", "x")
		target.Pin = true
		target.Replicas = 2
		target.Nodes = []string{"n1", "n3"}
		target.LimitBytes = 5 * copyBytes
		s := c.syncUntil(target, PhaseCached)
		expect(t, "cached bytes", s.ZoneBytes, map[string]int{"a": 2 * copyBytes, "b": 2 * copyBytes})
		expect(t, "wanted bytes", s.ZoneWantedBytes, s.ZoneBytes)
		c.wantZones("two zones", map[string]int64{"a": 2, "b": 2}, map[string]bool{"a": true, "b": true})

		for _, id := range []string{"n0", "n3"} { // only the first has a substitute
			c.Update(id, func(m *member.Member) { m.State = member.Restarting })
		}
		c.syncUntil(target, PhaseRestarting)
		for _, id := range []string{"n0", "n3"} {
			c.Update(id, func(m *member.Member) { m.State = member.Alive })
		}
		target.Nodes = nil
		expect(t, "refused zones", refusals(c.syncUntil(target, PhaseCached)), map[string]string{"": PhaseLimitExceeded})
	})
}

// refusals returns the phase of each refused zone.
func refusals(s *Status) map[string]string {
	phases := make(map[string]string)
	for _, z := range s.RefusedZones {
		phases[z.Zone] = z.Phase
	}
	return phases
}

// A zone that exceeds the limit leaves the reservation of the others in force, as long as they fit.
func TestNewZoneKeepsTheReservation(t *testing.T) {
	for _, zone := range []string{"c", ""} {
		withZones(t, []string{zone, zone, zone}, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
			target := newTarget("a", "x")
			target.Pin = true
			target.LimitBytes = 3 * zoneFiles * mib / 2
			c.syncUntil(target, PhaseCached)
			before := c.Nodes[0].Policy.Registry.Reservations()[0]

			// A reservation from before there were zones covers both, and the zone with more data keeps it.
			emptiest := c.Nodes[0]
			for _, n := range c.Nodes {
				if n.Used() < emptiest.Used() {
					emptiest = n
				}
			}
			c.Update(emptiest.ID, func(m *member.Member) { m.Zone = "b" })
			time.Sleep(renewalPeriod)
			expect(t, "refused zones", refusals(c.syncUntil(target, PhaseCached)), map[string]string{"b": PhaseLimitExceeded})
			expect(t, "class", c.class(), evict.Pinned)
			after := c.Nodes[0].Policy.Registry.Reservations()
			expect(t, "renewed", len(after) == 1 && after[0].Period > before.Period, true)

			target.LimitBytes = mib
			c.syncUntil(target, PhaseLimitExceeded)
			expect(t, "pinned beyond the limit", c.class() == evict.Pinned, false)
		})
	}
}

// evictIn removes a file from the nodes of one of threeZones.
func (c *testCluster) evictIn(zone, key string) {
	for i, n := range c.Nodes {
		if threeZones[i] == zone {
			n.Evict(object("b", key, mib))
		}
	}
}

// A zone is loaded and repaired if it has the nodes and the space, and larger zones have not used up the limit.
func TestZonesAreAdmittedSeparately(t *testing.T) {
	for range shorttest.Seeds(30) {
		seed := rand.Uint64()
		t.Log("seed", seed)
		random := rand.New(rand.NewPCG(seed, 0))
		withZones(t, threeZones, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
			target := newTarget("a", "x")
			target.Pin = true
			target.Replicas = 1 + random.Int64N(3)
			allowed := 1 + random.IntN(3)
			target.LimitBytes = int64(allowed) * target.Replicas * (zoneFiles + 1) * mib
			refused := make(map[string]string)
			copies := make(map[string]int64)
			pinned := make(map[string]bool)
			for _, zone := range []string{"a", "", "b"} {
				small := random.IntN(3) == 0
				for i, n := range c.Nodes {
					if small && threeZones[i] == zone {
						n.Capacity.Store(mib)
					}
				}
				switch {
				case target.Replicas == 3 && zone != "a":
					refused[zone] = PhaseNoNodes
				case small:
					refused[zone] = PhaseNoSpace
				case len(copies) == allowed:
					refused[zone] = PhaseLimitExceeded
				default:
					copies[zone] = target.Replicas
					pinned[zone] = true
				}
			}
			phase := PhaseCached
			if len(copies) == 0 {
				phase = refused[""]
			}
			expect(t, "refused zones", refusals(c.syncUntil(target, phase)), refused)
			for zone := range copies {
				c.evictIn(zone, "d/3")
				c.syncUntil(target, PhaseDataLost)
				c.syncUntil(target, PhaseCached)
			}
			c.wantZones("after the repairs", copies, pinned)

			for _, n := range c.Nodes {
				n.Capacity.Store(1 << 40)
			}
			target.LimitBytes = 1 << 40
			maps.DeleteFunc(refused, func(_, phase string) bool { return phase != PhaseNoNodes })
			s := c.syncUntil(target, PhaseCached)
			expect(t, "refused zones with more space", refusals(s), refused)
			expect(t, "cached bytes", s.CachedBytes, int64(3-len(refused))*target.Replicas*zoneFiles*mib)
		})
	}
}

// A zone's repair waits for its restarting members, which return with their data. Other zones must not wait for them.
func TestRepairIgnoresRestartsInOtherZones(t *testing.T) {
	withZones(t, threeZones, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
		target := c.coordinatedBy("n0")
		c.syncUntil(target, PhaseCached)
		c.Update("n3", func(m *member.Member) { m.State = member.Restarting }) // in zone b
		c.evictIn("a", "d/3")
		c.syncUntil(target, PhaseDataLost)   // zone a has noticed its loss
		c.syncUntil(target, PhaseRestarting) // zone a is repaired, and zone b still waits for n3
		c.wantZones("during the restart", map[string]int64{"a": 1, "b": 1, "": 1}, nil)
	})
}

func TestShrunkenZoneKeepsItsPin(t *testing.T) {
	withZones(t, threeZones, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
		target := c.coordinatedBy("n0")
		target.Pin = true
		target.Replicas = 2
		c.syncUntil(target, PhaseCached)
		c.Update("n5", func(m *member.Member) { m.NoOwner = true })
		expect(t, "refused zones", refusals(c.syncUntil(target, PhaseCached)), map[string]string{"": PhaseNoNodes})
		expect(t, "class on the remaining node", c.class(), evict.Pinned)
	})
}

func TestRestartOfRefusedZoneChangesNothing(t *testing.T) {
	withZones(t, []string{"a", "a", "b"}, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
		c.Nodes[2].Capacity.Store(mib)
		target := c.coordinatedBy("n2") // so that a coordinator without history takes over
		c.syncUntil(target, PhaseCached)
		for _, state := range []member.State{member.Restarting, member.Alive, member.Down} {
			c.Update("n2", func(m *member.Member) { m.State = state })
			time.Sleep(time.Minute)
			s, err := c.services[0].Sync(t.Context(), target)
			expect(t, state.String(), []any{s.GetPhase(), len(s.GetRefusedZones()), err}, "[Cached 1 <nil>]")
		}
	})
}

func TestUnpinInZoneWithoutOwners(t *testing.T) {
	withZones(t, []string{"a", "b"}, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
		target := &Target{Sources: wholeBucket, PinFor: durationpb.New(time.Hour)}
		c.run(target, PhaseCached)
		c.Update("n0", func(m *member.Member) { m.NoOwner = true })
		expect(t, "removed pins", c.apply(Unpin, target).Unpinned, 1)
	})
}

// The loss of a zone's only node is reported soon, even if that node was the coordinator, if it is silent before the
// cluster declares it dead, or if the listing changes at the same time. After restartWait, the zone is refused.
func TestLossOfAZoneIsReported(t *testing.T) {
	for name, tt := range map[string]struct {
		coordinator string
		silence     time.Duration
		newFile     bool
	}{
		"worker":      {coordinator: "n0"},
		"coordinator": {coordinator: "n1"},
		"silent":      {coordinator: "n0", silence: 20 * time.Second},
		"new listing": {coordinator: "n0", newFile: true},
	} {
		t.Run(name, func(t *testing.T) {
			withZones(t, []string{"a", "b"}, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
				target := c.coordinatedBy(tt.coordinator)
				target.RefreshInterval = durationpb.New(time.Second)
				c.syncUntil(target, PhaseCached)
				time.Sleep(5 * time.Second) // the reservation spreads

				failed := time.Now()
				if tt.silence > 0 {
					c.Nodes[1].Frozen.Store(true)
					c.syncUntil(target, PhaseCached)
					time.Sleep(tt.silence)
					c.setState(member.Down, 1)
				} else {
					c.Kill(c.Nodes[1].Node)
				}
				if tt.newFile {
					c.mu.Lock()
					c.files["d/new"] = mib
					c.mu.Unlock()
				}
				c.syncUntil(target, PhaseDataLost)
				if delay := time.Since(failed); delay > time.Minute {
					t.Errorf("the loss was reported after %v", delay)
				}
				expect(t, "refused zones", refusals(c.syncUntil(target, PhaseCached)), map[string]string{"b": PhaseNoNodes})
				expect(t, "waited for the node", time.Since(failed) >= restartWait, true)
			})
		})
	}
}

// A zone that has too few nodes anyway is refused at once, or each new coordinator would report a loss.
func TestSuccessorRefusesShrunkenZone(t *testing.T) {
	withZones(t, threeZones, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
		target := c.coordinatedBy("n5")
		target.Replicas = 2
		c.syncUntil(target, PhaseCached)
		c.Update("n5", func(m *member.Member) { m.NoOwner, m.State = true, member.Down })
		start := time.Now()
		expect(t, "refused zones", refusals(c.syncUntil(target, PhaseCached)), map[string]string{"": PhaseNoNodes})
		expect(t, "at once", time.Since(start) < minRetryDelay, true)
	})
}
