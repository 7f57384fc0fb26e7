//go:build simulation

package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// slowLinks has the blocks per chunk of the default geometry, which the rule for slow relays counts.
var slowLinks = options{nodes: 8, chunkBlocks: 32, stripeThreshold: gib, memory: 256 * mib,
	linkRate: slowRate, originRate: slowRate, streamRate: 80e6, originRequests: 256}

const slowRate = 50e6 / 8

// checkBroadcast limits origin copies and requires a minimum efficiency.
func (c *cluster) checkBroadcast(times []time.Duration, want, maxCopies float64, objects ...chunk.Object) {
	c.t.Helper()
	efficiency, copies := c.efficiency(times, objects...), c.originCopies(objects...)
	c.t.Logf("efficiency %.3f, origin copies %.3f", efficiency, copies)
	if efficiency < want || copies > maxCopies {
		c.t.Errorf("want efficiency at least %.2f and at most %.2f copies", want, maxCopies)
	}
}

func TestBroadcast(t *testing.T) {
	type link struct{ up, down float64 } // fractions of the normal rate
	for _, tt := range []struct {
		name    string
		striped bool
		slow    []link
		want    float64 // for the other nodes
	}{
		{"plain", false, nil, 0.88},
		{"slow link", false, []link{{0.25, 0.25}}, 0.7},
		{"slow uplink", false, []link{{0.25, 1}}, 0.5}, // usually 0.84, but 0.6 in about one run of ten
		{"two slow links", false, []link{{0.25, 0.25}, {0.125, 0.125}}, 0.55},
		{"striped", true, nil, 0.7},
		{"striped with slow link", true, []link{{0.25, 0.25}}, 0.7},
	} {
		t.Run(tt.name, func(t *testing.T) {
			opts, maxCopies := slowLinks, 1.0
			if tt.striped {
				maxCopies += 0.25 * float64(len(tt.slow)) // chunks that a slow node owns
				opts.stripeThreshold = 0
			}
			simulate(t, opts, func(c *cluster) {
				o := c.put("checkpoint", 1, 256*mib)[0]
				nodes := c.ownerLast(o)
				for i, l := range tt.slow {
					nodes[i].host.up.setRate(l.up * slowRate)
					nodes[i].host.down.setRate(l.down * slowRate)
				}
				c.checkBroadcast(c.get(o, nodes...)[len(tt.slow):], tt.want, maxCopies, o)
			})
		})
	}
}

func TestConcurrentBroadcastsShareLinks(t *testing.T) {
	simulate(t, slowLinks, func(c *cluster) {
		a, b := c.put("a", 1, 128*mib)[0], c.put("b", 1, 128*mib)[0]
		times := make([]time.Duration, 2)
		var wg sync.WaitGroup
		for i, o := range []chunk.Object{a, b} {
			wg.Go(func() { times[i] = slices.Max(c.get(o, c.nodes...)) })
		}
		wg.Wait()
		c.checkBroadcast(times, 0.6, 1, a, b)
		if slices.Min(times) < slices.Max(times)*2/3 {
			c.t.Errorf("broadcasts took %v, want similar times", times)
		}
	})
}

func TestLateReaders(t *testing.T) {
	for _, late := range []int{1, 3} {
		t.Run(fmt.Sprint(late), func(t *testing.T) {
			simulate(t, slowLinks, func(c *cluster) {
				o := c.put("checkpoint", 1, 256*mib)[0]
				nodes, lateTimes := c.ownerLast(o), make(chan []time.Duration)
				time.AfterFunc(20*time.Second, func() { lateTimes <- c.get(o, nodes[:late]...) })
				times := c.get(o, nodes[late:]...)
				c.checkBroadcast(append(times, <-lateTimes...), 0.6, 1, o)
			})
		})
	}
}

// The soak repeats this test with -nodes 100, which takes several minutes.
func TestSickNodesInLargerClusters(t *testing.T) {
	checkSickJobs(t, 10, func(seed uint64) int { return cmp.Or(*scaleNodes, []int{5, 8}[seed%2]) })
}

func TestSickNodeInAStripedRestore(t *testing.T) {
	checkSickRestores(t, true, sickness{"link", 0.25}, sickness{"link", 0.1}, sickness{"link", 0.01},
		sickness{"downlink", 0.1}, sickness{"disk", 0.03}, sickness{"origin", 0.03})
}
