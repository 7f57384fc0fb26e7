package warm

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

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
		c.syncUntil(target, PhaseLimitExceeded)
	})
}

// A zone that exceeds the limit leaves the reservation of the others in force, as long as they fit.
func TestNewZoneKeepsTheReservation(t *testing.T) {
	for zone, test := range map[string]struct {
		message string
		renewed bool
	}{"a": {`["a"] stay reserved`, true}, "": {"lasts until 2000-01-01T13:00:00Z", false}} {
		withZones(t, []string{zone, zone, zone}, numbered("d/%d", zoneFiles), func(t *testing.T, c *testCluster) {
			target := newTarget("a", "x")
			target.Pin = true
			target.LimitBytes = 3 * zoneFiles * mib / 2
			c.syncUntil(target, PhaseCached)
			before := c.Nodes[0].Policy.Registry.Reservations()[0]

			c.Update("n1", func(m *member.Member) { m.Zone = "b" })
			s := c.syncUntil(target, PhaseLimitExceeded)
			expect(t, s.Error, strings.Contains(s.Error, test.message), true)
			time.Sleep(renewalPeriod)
			c.syncUntil(target, PhaseLimitExceeded)
			expect(t, "class", c.class(), evict.Pinned)
			after := c.Nodes[0].Policy.Registry.Reservations()
			expect(t, "renewed", len(after) == 1 && after[0].Period > before.Period, test.renewed)

			target.LimitBytes = mib
			c.syncUntil(target, PhaseLimitExceeded)
			expect(t, "pinned beyond the limit", c.class() == evict.Pinned, false)
		})
	}
}
