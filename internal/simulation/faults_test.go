//go:build simulation

package simulation

import (
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Surviving readers must get the right bytes whatever nodes are killed, join, slow down or are
// partitioned. Each fault may add a bounded amount of time and origin traffic.
func TestRandomFaults(t *testing.T) {
	forSeeds(t, 8, func(t *testing.T, seed uint64) {
		simulate(t, slowLinks, func(c *cluster) {
			s := &schedule{c: c, rng: rand.New(rand.NewPCG(seed, 1)), object: c.put("checkpoint", 12), start: time.Now()}
			if s.rng.IntN(3) == 0 {
				c.stripeThreshold = 0
			}
			for _, n := range c.nodes {
				s.read(n)
			}
			for range 2 + s.rng.IntN(5) {
				time.Sleep(time.Duration(s.rng.IntN(5000)) * time.Millisecond)
				s.injectFault()
			}
			s.wg.Wait()
			outages := float64(s.killed + 2*s.partitions)
			if limit := 8*float64(s.object.Size)/slowRate + 20*outages; s.seconds > limit {
				c.t.Errorf("reads took %.1f s, want at most %.1f s", s.seconds, limit)
			}
			if got, limit := c.originCopies(s.object.Size), 1.1+outages+0.2*float64(s.joined); got > limit {
				c.t.Errorf("origin sent %.2f copies, want at most %.2f", got, limit)
			}
		})
	})
}

type schedule struct {
	c      *cluster
	rng    *rand.Rand
	object chunk.Object
	start  time.Time
	wg     sync.WaitGroup

	killed, joined, partitions int

	mu      sync.Mutex
	seconds float64 // until the last surviving reader finished
}

func (s *schedule) read(n *node) {
	s.wg.Go(func() {
		s.c.readOn(s.object, n)
		s.mu.Lock()
		defer s.mu.Unlock()
		if !n.dead.Load() {
			s.seconds = time.Since(s.start).Seconds()
		}
	})
}

func (s *schedule) injectFault() {
	c := s.c
	n := c.nodes[s.rng.IntN(len(c.nodes))]
	switch op := s.rng.IntN(4); {
	case op == 0 && s.killed < 4 && !n.dead.Swap(true):
		s.killed++
		c.t.Log(time.Since(s.start), "kill", n.id)
		n.host.kill()
		time.Sleep(time.Second) // failure detection
		c.publishMembers()
	case op == 1 && s.joined < 3:
		s.joined++
		n = c.add()
		c.t.Log(time.Since(s.start), "join", n.id)
		c.publishMembers()
		s.read(n)
	case op == 2 && s.partitions == 0:
		s.partitions++
		var sides [2][]*host
		for _, n := range c.nodes {
			side := s.rng.IntN(2)
			sides[side] = append(sides[side], n.host)
		}
		d := time.Duration(1000+s.rng.IntN(8000)) * time.Millisecond
		c.t.Log(time.Since(s.start), "partition", len(sides[0]), "nodes for", d)
		c.network.partition(sides[0], sides[1], true)
		s.wg.Go(func() {
			time.Sleep(d)
			c.network.partition(sides[0], sides[1], false)
		})
	default:
		fraction := min(1, 0.25+s.rng.Float64())
		c.t.Log(time.Since(s.start), "set rate of", n.id, "to", fraction)
		n.host.setRates(fraction*slowRate, fraction*slowRate)
	}
}

// kill resets the host's connections and refuses new ones.
func (h *host) kill() {
	h.w.mu.Lock()
	defer h.w.mu.Unlock()
	h.dead = true
	if h.listener != nil {
		h.listener.close()
	}
	for _, e := range h.endpoints {
		e.reset()
		e.peer.reset()
	}
}

// partition blocks or unblocks all traffic between two sets of hosts.
func (w *network) partition(as, bs []*host, blocked bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range as {
		for _, b := range bs {
			w.blocked[[2]*host{a, b}], w.blocked[[2]*host{b, a}] = blocked, blocked
		}
	}
	for _, h := range w.hosts {
		h.changed[outward].Signal()
	}
}
