//go:build simulation

package simulation

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// slowLinks has the timing of the default geometry on 50 Mbit/s links, with a quarter of the bytes.
var slowLinks = options{nodes: 8, linkRate: slowRate, buffers: 256, originSlots: 256,
	geometry: chunk.Geometry{ChunkBytes: 2 << 20, BlockBytes: 64 << 10}}

const slowRate = 50e6 / 8 / 4

// checkBroadcast limits origin copies and requires a minimum efficiency: the time that one link needs for
// size bytes, divided by the longest of times.
func (c *cluster) checkBroadcast(size int64, times []time.Duration, want, maxCopies float64) {
	c.t.Helper()
	efficiency, copies := float64(size)/slowRate/slices.Max(times).Seconds(), c.originCopies(size)
	c.t.Logf("efficiency %.3f, origin copies %.3f", efficiency, copies)
	if efficiency < want || copies > maxCopies {
		c.t.Errorf("want efficiency at least %.2f and at most %.2f copies", want, maxCopies)
	}
}

// ownerLast returns the nodes with the owner of the object's first chunk at the end.
func (c *cluster) ownerLast(o chunk.Object) []*node {
	i := slices.IndexFunc(c.nodes, func(n *node) bool { return n.peers.Owned(chunk.Request{Object: o, ID: o.ID()}) })
	return slices.Concat(c.nodes[i+1:], c.nodes[:i+1])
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
		{"slow uplink", false, []link{{0.25, 1}}, 0.65},
		{"two slow links", false, []link{{0.25, 0.25}, {0.125, 0.125}}, 0.55},
		{"striped", true, nil, 0.7},
		{"striped with slow link", true, []link{{0.25, 0.25}}, 0.7},
	} {
		t.Run(tt.name, func(t *testing.T) {
			simulate(t, slowLinks, func(c *cluster) {
				maxCopies := 1.0
				if tt.striped {
					maxCopies += 0.25 * float64(len(tt.slow)) // chunks that a slow node owns
					c.stripeThreshold = 0
				}
				o := c.put("checkpoint", 32)
				nodes := c.ownerLast(o)
				for i, l := range tt.slow {
					nodes[i].host.setRates(l.up*slowRate, l.down*slowRate)
				}
				c.checkBroadcast(o.Size, c.readOn(o, nodes...)[len(tt.slow):], tt.want, maxCopies)
			})
		})
	}
}

func TestConcurrentBroadcastsShareLinks(t *testing.T) {
	simulate(t, slowLinks, func(c *cluster) {
		a, b := c.put("a", 16), c.put("b", 16)
		times := make([]time.Duration, 2)
		var wg sync.WaitGroup
		for i, o := range []chunk.Object{a, b} {
			wg.Go(func() { times[i] = slices.Max(c.readOn(o, c.nodes...)) })
		}
		wg.Wait()
		c.checkBroadcast(a.Size+b.Size, times, 0.6, 1)
		if slices.Min(times) < slices.Max(times)*2/3 {
			c.t.Errorf("broadcasts took %v, want similar times", times)
		}
	})
}

func TestLateReaders(t *testing.T) {
	for _, late := range []int{1, 3} {
		t.Run(fmt.Sprint(late), func(t *testing.T) {
			simulate(t, slowLinks, func(c *cluster) {
				o := c.put("checkpoint", 32)
				nodes, lateTimes := c.ownerLast(o), make(chan []time.Duration)
				time.AfterFunc(20*time.Second, func() { lateTimes <- c.readOn(o, nodes[:late]...) })
				times := c.readOn(o, nodes[late:]...)
				c.checkBroadcast(o.Size, append(times, <-lateTimes...), 0.6, 1)
			})
		})
	}
}
