package e2e_test

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// A node that has seen none of the cluster's earlier rings finds the data that the first nodes cached.
func TestNewcomerFindsDataAfterManyJoins(t *testing.T) {
	const first, all = 2, 12
	c := start(t, cluster.Options{Nodes: first, Flags: []string{"--memory", "128Mi", "--rebalance-rate", "1Ki"}})
	objects := put(t, c, "d/", 100, 100_000)
	must(t, readAll(mount(t, c, "s3://"+bucket+"/d"), "d/", objects))
	for len(c.Nodes) < all {
		_, err := c.AddNode()
		must(t, err)
	}
	must(t, c.WaitMembers(all))
	c.Origin.Reset()
	newcomer := c.Nodes[all-1]
	dir := mountOn(t, newcomer, "s3://"+bucket+"/d")
	must(t, readAll(map[*cluster.Node]string{newcomer: dir}, "d/", objects))
	t.Logf("%d of %d bytes came from the origin", c.Origin.Requests().WithoutHedges().Bytes(), sizeOf(objects))
	wantOriginAtMost(t, c.Origin, sizeOf(objects)/50, "a newcomer")
}

// Nodes without a mount send what they own, but relay nothing.
func TestOnlyReadersRelay(t *testing.T) {
	const nodes, readers = 8, 3
	c := start(t, cluster.Options{Nodes: nodes, Flags: []string{"--memory", "256Mi", "--stripe-threshold", "16Mi"}})
	objects := put(t, c, "d/", 1, 96<<20)
	dirs := make(map[*cluster.Node]string)
	for _, n := range c.Nodes[:readers] {
		dirs[n] = mountOn(t, n, "s3://"+bucket+"/d")
	}
	time.Sleep(12 * time.Second) // twice what the mounts need to spread and settle
	must(t, readAll(dirs, "d/", objects))
	for _, n := range c.Nodes[readers:] {
		s, err := n.Status()
		must(t, err)
		t.Logf("%s: %+v", n.Name, s.Bytes)
		if s.Bytes.FetchedFromPeers > 0 {
			t.Errorf("%s does not read, but fetched %d bytes from peers", n.Name, s.Bytes.FetchedFromPeers)
		}
	}
}
