package simulation

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache"
)

// SEMANTICS O1: Each zone downloads each block from the origin once, however many nodes read it, for as long as the
// block stays cached. Nodes without `--zone` form one zone.
//
// Zones appear, shrink to nothing, lose their owners and are cut off, in random order. After each change, the
// nodes of some zones read new files at once.
func TestDataStaysInItsZone(t *testing.T) {
	shorttest.Skip(t)
	forSeeds(t, 3, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		opts := gpuCluster(7)
		opts.gossip = true
		opts.stripeThreshold = 0
		opts.zones = []string{"a", "b", "", "a", "b", "a", "a", "new", "new"}
		simulate(t, opts, func(c *cluster) {
			changes := []string{"appear", "vanish", "disown", "cut off"}
			for _, i := range random.Perm(len(changes)) {
				live := c.live()
				zone := live[random.IntN(len(live))].zone
				nodes := slices.DeleteFunc(live, func(n *node) bool { return n.zone != zone })
				t.Logf("%s, zone %q", changes[i], zone)
				c.changeZone(changes[i], nodes)
				time.Sleep(2 * settleTime)
				c.readWithinZones(changes[i]+"-all", c.live())
				c.readWithinZones(changes[i]+"-one", c.live()[:1])
			}
		})
	})
}

// changeZone applies a change to the nodes of a zone. If it is a fault, all nodes read before it ends.
func (c *cluster) changeZone(change string, nodes []*node) {
	switch change {
	case "appear":
		c.add(2)
	case "vanish":
		c.stop(nodes...)
	case "disown":
		for _, n := range nodes {
			c.check(n.membership.Group.SetLeaving(n.ctx, true))
		}
		time.Sleep(settleTime)
		before := c.trafficByZone()[nodes[0].zone]
		c.read(c.live(), c.put(change, 3, 32*mib)...)
		after := c.trafficByZone()[nodes[0].zone]
		if after.origin != before.origin || after.crossed == before.crossed {
			c.t.Errorf("a zone without owners did not use the others: %+v, then %+v", before, after)
		}
		for _, n := range nodes {
			c.check(n.membership.Group.SetLeaving(n.ctx, false))
		}
	case "cut off":
		for _, n := range nodes {
			n.host.setSide(1)
		}
		c.readWithinZones(change, c.live()) // before gossip notices
		time.Sleep(settleTime)
		c.readWithinZones(change+"-known", c.live())
		for _, n := range nodes {
			n.host.setSide(0)
		}
	}
}

// zoneTraffic holds the bytes that a zone has received from the origin and from other zones.
type zoneTraffic struct{ origin, crossed int64 }

func (c *cluster) trafficByZone() map[string]zoneTraffic {
	zones := make(map[string]zoneTraffic)
	for _, n := range c.nodes {
		sum := zones[n.zone]
		sum.origin += n.cache.Stats().FetchedBytes[cache.FromOrigin].Load()
		sum.crossed += n.peers.Stats().CrossZoneBytes.Load()
		zones[n.zone] = sum
	}
	return zones
}

// readWithinZones has nodes read new files. Their zones must take one copy each, and the others nothing.
func (c *cluster) readWithinZones(dir string, readers []*node) {
	files := c.put(dir, 3, 32*mib)
	before := c.trafficByZone()
	c.read(readers, files...)
	for zone, got := range c.trafficByZone() {
		want := before[zone]
		if slices.ContainsFunc(readers, func(n *node) bool { return n.zone == zone }) {
			want.origin += int64(len(files)) * files[0].Size
		}
		if got != want {
			c.t.Errorf("%s: zone %q has received %+v, want %+v", dir, zone, got, want)
		}
	}
}
