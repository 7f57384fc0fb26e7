package simulation

import (
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Each scenario is a test at a small size, and a measure of make bench-scale at a large one.

// An overloadResult describes a broadcast among nodes that starve each other.
type overloadResult struct {
	failedReads, connections int64
	originCopies, seconds    float64
}

// overloadScenario has all nodes of a cluster on a shared machine read one 32 MiB file. They take
// slowdown times the usual processor time.
func overloadScenario(t *testing.T, nodes, cores, slowdown int) (r overloadResult) {
	opts := smallMachine(nodes)
	opts.costs.handshake *= time.Duration(slowdown)
	opts.costs.message *= time.Duration(slowdown)
	opts.costs.perByte *= float64(slowdown)
	simulate(t, opts, func(c *cluster) {
		c.tolerant = true
		files := c.put("model", 1, 32*mib)
		time.Sleep(time.Second)
		idle, _ := c.connections() // of the replicated tables
		defer c.overload(cores, c.nodes...)()
		r.seconds = slices.Max(c.read(c.nodes, files...)).Seconds()
		r.failedReads = c.failedReads.Load()
		r.originCopies = c.originCopies(files...)
		r.connections, _ = c.connections()
		r.connections -= idle
	})
	return r
}

// shrinkScenario stops three quarters of the nodes. It returns the origin copies of cold files that the
// others then read.
func shrinkScenario(t *testing.T, nodes, files int) (copies float64) {
	opts := gpuCluster(nodes)
	opts.gossip = true
	simulate(t, opts, func(c *cluster) {
		c.stop(c.nodes[nodes/4:]...)
		time.Sleep(5 * time.Second)
		cold := c.put("data", files, 2*mib)
		c.read(c.live(), cold...)
		copies = c.originCopies(cold...)
	})
	return copies
}

// growScenario adds seven times as many nodes to a warm cluster. It returns the share of the cached
// files that comes from the origin when a newcomer reads them.
func growScenario(t *testing.T, nodes, files int) (share float64) {
	opts := gpuCluster(nodes / 8)
	opts.gossip = true
	simulate(t, opts, func(c *cluster) {
		warm := c.put("data", files, 2*mib)
		c.read(c.nodes[:1], warm...)
		before := c.originCopies(warm...)
		newcomers := c.add(nodes - opts.nodes)
		time.Sleep(settleTime)
		c.read(newcomers[:1], warm...)
		share = c.originCopies(warm...) - before
	})
	return share
}

// coldStartScenario starts the nodes within two seconds. Each mounts and reads at once. It returns
// the origin copies.
func coldStartScenario(t *testing.T, nodes, files int) (copies float64) {
	opts := gpuCluster(0)
	opts.gossip = true
	simulate(t, opts, func(c *cluster) {
		cold := c.put("data", files, 2*mib)
		done := make(chan struct{})
		for range nodes {
			started := c.add(1)
			go func() {
				c.read(started, cold...)
				done <- struct{}{}
			}()
			time.Sleep(2 * time.Second / time.Duration(nodes))
		}
		for range nodes {
			<-done
		}
		copies = c.originCopies(cold...)
	})
	return copies
}

// SEMANTICS C23: An overloaded cluster becomes slow, but its reads do not fail and its origin traffic does not
// multiply. The usual timeout still applies: a read fails if it receives no block for `--origin-timeout`.
func TestOverloadIsOnlySlow(t *testing.T) {
	shorttest.Skip(t)
	const nodes = 48
	r := overloadScenario(t, nodes, 1, 1)
	t.Logf("%+v", r)
	// Runs open 19 to 27 connections per node, depending on the order of goroutines.
	if r.failedReads > 0 || r.originCopies > 1.5 || r.connections > 32*nodes {
		t.Errorf("%+v, want no failed reads, at most 1.5 copies and 32 connections per node", r)
	}
}

// A crowd that leaves a frozen owner must stay with its successor, although that is then silent too.
func TestBusySuccessorIsNotAbandoned(t *testing.T) {
	simulate(t, gpuCluster(8), func(c *cluster) {
		o := c.put("model", 1, 8*mib)[0]
		view := c.fixed.ring
		owners := view.Owners(view.KeyOfBlocks(o, o.ID(), chunk.Span{Count: 1}), nil)
		var readers []*node
		for _, n := range c.nodes {
			switch n.id {
			case owners[0]:
				n.host.pause(20 * time.Second)
			case owners[1]:
				n.host.pause(3 * time.Second)
			default:
				readers = append(readers, n)
			}
		}
		c.get(o, readers...)
		for _, n := range readers {
			if !n.peers.Health().Available(owners[1]) {
				c.t.Errorf("%s has excluded the successor", n.id)
			}
		}
	})
}

func TestMassChangesKeepOneOriginCopy(t *testing.T) {
	shorttest.Skip(t)
	if copies := shrinkScenario(t, 12, 30); copies > 1.1 {
		t.Errorf("%.2f origin copies after a scale-down, want at most 1.1", copies)
	}
	if share := growScenario(t, 16, 30); share > 0.02 {
		t.Errorf("%.2f of the data came from the origin after a scale-up, want at most 0.02", share)
	}
	if copies := coldStartScenario(t, 12, 10); copies > 1.5 {
		t.Errorf("%.2f origin copies at a cold start, want at most 1.5", copies)
	}
}
