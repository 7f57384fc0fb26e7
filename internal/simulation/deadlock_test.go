package simulation

import (
	"fmt"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer"
)

// forSeeds runs f as n subtests that are named after their seeds. SIMULATION_SEED selects the seed.
func forSeeds(t *testing.T, n int, f func(*testing.T, uint64)) {
	for range n {
		seed, err := strconv.ParseUint(os.Getenv("SIMULATION_SEED"), 10, 64)
		if err != nil {
			seed = rand.Uint64()
		}
		t.Run(fmt.Sprint(seed), func(t *testing.T) { f(t, seed) })
	}
}

// SEMANTICS C16: Nodes never wait for each other in a cycle, even if they disagree about membership.
//
// Every node has its own changing view of members, racks and owners, few buffers and one origin
// slot. All delays are microseconds, so the reads must end before the first timeout, retry or probe
// could resolve a cycle.
func TestNoDeadlockWithConflictingViews(t *testing.T) {
	const shortestTimer = 20 * time.Millisecond
	forSeeds(t, 25, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		opts := options{nodes: 2 + rng.IntN(7), linkRate: 1e11, buffers: 16, originSlots: 1, firstByte: 20 * time.Microsecond,
			geometry: chunk.Geometry{ChunkBytes: 128 << 10, BlockBytes: 64 << 10}}
		simulate(t, opts, func(c *cluster) {
			c.stripeThreshold = int64(rng.IntN(2)) << 30
			objects := []chunk.Object{c.put("a", 6), c.put("b", 3), c.put("c", 1)}
			defer time.AfterFunc(shortestTimer, func() {
				// A deadlocked cluster may not shut down, and a panic prints the goroutines.
				debug.SetTraceback("all")
				panic(fmt.Sprintf("seed %d: reads still blocked after %v", seed, shortestTimer))
			}).Stop()
			var readers sync.WaitGroup
			for _, n := range c.nodes {
				for _, o := range objects {
					delay := time.Duration(rng.IntN(100)) * time.Microsecond
					readers.Go(func() {
						time.Sleep(delay)
						c.readOn(o, n)
					})
				}
			}
			for range 3 {
				for _, n := range c.nodes {
					n.view.set(randomMembers(rng, c, n), rng.Uint64N(1+seed%3))
				}
				time.Sleep(time.Duration(rng.IntN(100)) * time.Microsecond)
			}
			readers.Wait()
		})
	})
}

func randomMembers(rng *rand.Rand, c *cluster, self *node) (members []peer.Member) {
	for _, n := range c.nodes {
		if n == self || rng.IntN(5) > 0 {
			members = append(members, peer.Member{ID: n.id, Addr: n.host.addr,
				Zone: fmt.Sprint(rng.IntN(2)), Rack: fmt.Sprint(rng.IntN(2))})
		}
	}
	return members
}

// With a fixed number of origin requests per node, more owners must restore an object faster.
func TestOriginConcurrencyGrowsWithCluster(t *testing.T) {
	restore := func(nodes int) (elapsed time.Duration) {
		opts := options{nodes: nodes, linkRate: 1e9, buffers: 256, originSlots: 2, firstByte: 50 * time.Millisecond,
			streamRate: 1e6, geometry: chunk.Geometry{ChunkBytes: 128 << 10, BlockBytes: 64 << 10}}
		simulate(t, opts, func(c *cluster) {
			c.stripeThreshold = 0
			o, start := c.put("a", 96), time.Now()
			c.readOn(o, c.nodes...)
			elapsed = time.Since(start)
			if copies := c.originCopies(o.Size); copies != 1 {
				c.t.Errorf("%d nodes: origin sent %.3f copies, want 1", nodes, copies)
			}
		})
		return elapsed
	}
	if one, six := restore(1), restore(6); six > one/3 {
		t.Errorf("one node took %v and six took %v, want at most a third", one, six)
	}
}
