package simulation

import (
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/peer"
)

// Nodes never wait for each other in a cycle, even if they disagree about membership.
//
// Every node has its own changing view of members, racks and owners, few buffers and one origin
// slot. All delays are microseconds, so the reads must end before the first timeout, retry or probe
// could resolve a cycle.
func TestNoDeadlockWithConflictingViews(t *testing.T) {
	const shortestTimer = 20 * time.Millisecond
	forSeeds(t, shorttest.Seeds(25), func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		opts := options{chunkBlocks: 2, stripeThreshold: int64(rng.IntN(2)) * gib, memory: 256 * mib,
			linkRate: 1e13, originRequests: 1, originLatency: 30 * time.Microsecond, streamRate: 1e13}
		simulate(t, opts, func(c *cluster) {
			c.options.nodes = 2 + rng.IntN(7)
			common := c.fixedView()
			var views []*changingView
			for range c.options.nodes {
				v := &changingView{Ring: common.ring}
				v.Set(common.members.All())
				c.addWith(view{ring: v, members: v, history: common.history})
				views = append(views, v)
			}
			objects := slices.Concat(c.put("a", 1, 48*mib), c.put("b", 1, 24*mib), c.put("c", 1, 8*mib))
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
						c.get(o, n)
					})
				}
			}
			for range 3 {
				for i, v := range views {
					v.Set(randomMembers(rng, common.members.All(), c.nodes[i]))
					v.salt.Store(rng.Uint64N(1 + seed%3))
				}
				time.Sleep(time.Duration(rng.IntN(100)) * time.Microsecond)
			}
			readers.Wait()
		})
	})
}

// A changingView is a node's ring and member list. Views with different salts disagree about most
// owners.
type changingView struct {
	peer.Ring
	peer.Directory
	salt atomic.Uint64
}

func (v *changingView) Owners(key peer.Key, buf []string) []string {
	return v.Ring.Owners(key^v.salt.Load()*0x9e3779b97f4a7c15, buf)
}

// EarlierOwners returns the owners in the initial view.
func (v *changingView) EarlierOwners(key peer.Key, buf []string) []string {
	return v.Ring.Owners(key, buf)
}

func randomMembers(rng *rand.Rand, all []peer.Member, self *node) (members []peer.Member) {
	for _, m := range all {
		if m.ID == self.id || rng.IntN(5) > 0 {
			m.Zone = fmt.Sprint(rng.IntN(2))
			m.Rack = fmt.Sprint(rng.IntN(2))
			members = append(members, m)
		}
	}
	return members
}

// With a fixed number of origin requests per node, more owners must restore an object faster.
func TestOriginConcurrencyGrowsWithCluster(t *testing.T) {
	shorttest.Skip(t)
	restore := func(nodes int) (elapsed time.Duration) {
		opts := gpuCluster(nodes)
		opts.chunkBlocks = 2
		opts.originRequests = 2
		opts.stripeThreshold = 0
		simulate(t, opts, func(c *cluster) {
			o := c.put("a", 1, 768*mib)[0]
			elapsed = slices.Max(c.get(o, c.nodes...))
			if copies := c.originCopies(o); copies != 1 {
				c.t.Errorf("%d nodes: origin sent %.3f copies, want 1", nodes, copies)
			}
		})
		return elapsed
	}
	if one, six := restore(1), restore(6); six > one/3 {
		t.Errorf("one node took %v and six took %v, want at most a third", one, six)
	}
}
