//go:build simulation

package node

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// castResult is what a broadcast was.
type castResult struct {
	fast, slow  float64 // efficiency: what one link needs over what the last of the nodes needed, by its link
	copies      float64 // bytes of the origin over those of the object
	maxOverMean float64 // sent, of the nodes

}

// run has all nodes read an object at once, of which some have links of a part of the rate.
func (m *castModel) run(o chunk.Object, slow map[int]float64) (r castResult) {
	m.t.Helper()
	for i, part := range slow {
		m.nodes[i].host.setRate(castRate * part)
	}
	_, before := m.origin.bytes()
	stop := m.trace()
	took := m.cast(o, m.nodes...)
	stop()
	r.fast, r.slow = 10, 10
	var sum, most float64
	for i, d := range took {
		part, isSlow := slow[i]
		if !isSlow {
			part = 1
		}
		efficiency := float64(o.Size) / (castRate * part) / d.Seconds()
		if isSlow {
			r.slow = min(r.slow, efficiency)
		} else {
			r.fast = min(r.fast, efficiency)
		}
		_, sent := m.nodes[i].host.bytes()
		sum, most = sum+float64(sent), max(most, float64(sent))
	}
	_, after := m.origin.bytes()
	r.copies = float64(after-before) / float64(o.Size)
	r.maxOverMean = most * float64(len(took)) / sum
	m.t.Logf("fast nodes %.3f, slow ones %.3f of their bounds, origin copies %.3f, max/mean sent %.2f", r.fast, r.slow, r.copies, r.maxOverMean)
	return r
}

// want fails for a broadcast that was worse. What goroutines run first is not the test's, so that
// bounds are wider than what runs are mostly.
func (r castResult) want(t *testing.T, fast, slow, copies float64) {
	t.Helper()
	if r.fast < fast || r.slow < slow || r.copies > copies {
		t.Errorf("want at least %.2f and %.2f, and at most %.2f copies", fast, slow, copies)
	}
}

// Eight nodes bring an object to themselves in about the time in which one would. Mostly 0.96.
func TestCast(t *testing.T) {
	inCast(t, 8, func(m *castModel) {
		r := m.run(m.put("ckpt", 32), nil)
		r.want(t, 0.88, 0, 1.015)
		if r.maxOverMean > 1.5 {
			t.Errorf("a node sent %.2f times what they sent on average", r.maxOverMean)
		}
	})
}

// A quarter of the rate, wherever the node stands: first, in the middle or last in the circle, or as the owner
// of the object. Mostly 0.95, the owner 0.92.
func TestCastWithOneSlowLink(t *testing.T) {
	for _, tt := range []struct {
		what   string
		node   int // -1: the owner
		chunks int
		fast   float64
	}{{"first", 1, 32, 0.55}, {"in the middle", 3, 32, 0.55}, {"last", 0, 32, 0.55}, {"owner", -1, 64, 0.4}} {
		t.Run(tt.what, func(t *testing.T) {
			inCast(t, 8, func(m *castModel) {
				o := m.put("ckpt", tt.chunks)
				owner := slices.IndexFunc(m.nodes, func(n *castNode) bool { return n.id == m.Owners(m.KeyOfBlocks(o, o.ID(), chunk.Span{}), nil)[0] })
				slow := tt.node
				if slow < 0 {
					slow = owner
				} else if slow == owner {
					t.Fatalf("n%d owns the object", slow)
				}
				time.Sleep(2 * time.Second) // nodes know what came to them in the last second
				m.run(o, map[int]float64{slow: 0.25}).want(t, tt.fast, 0.80, 1.06)
			})
		})
	}
}

// A node that receives well and sends slowly is found, as more comes to those behind it from others. It is the last in the circle then,
// and nobody waits for it: else all behind it would have a quarter. Mostly 0.7, as it takes a while.
func TestCastWithASlowSender(t *testing.T) {
	for _, i := range []int{3, 6} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			inCast(t, 8, func(m *castModel) {
				time.Sleep(2 * time.Second)
				m.nodes[i].host.setRates(castRate/4, castRate)
				m.run(m.put("ckpt", 64), nil).want(t, 0.4, 0, 1.06)
			})
		})
	}
}

// Where a chunk takes a fraction of a second the slow owner is found as well. Mostly 3.8 of what its link could do for the others, whose
// links are four times as fast.
func TestCastWithASlowOwnerOfFastLinks(t *testing.T) {
	inCast(t, 8, func(m *castModel) {
		o := m.put("ckpt", 64)
		owner := slices.IndexFunc(m.nodes, func(n *castNode) bool { return n.id == m.Owners(m.KeyOfBlocks(o, o.ID(), chunk.Span{}), nil)[0] })
		m.origin.setRate(4 * castRate)
		for _, n := range m.nodes {
			n.host.setRate(4 * castRate)
		}
		time.Sleep(2 * time.Second)
		m.run(o, map[int]float64{owner: 1}).want(t, 2, 0.80, 1.06)
	})
}

// Two of eight links are slow, by different measures. Mostly 0.65 for the others; one of the slow may take twice its time.
func TestCastWithTwoSlowLinks(t *testing.T) {
	inCast(t, 8, func(m *castModel) {
		m.run(m.put("ckpt", 32), map[int]float64{2: 0.25, 4: 0.125}).want(t, 0.35, 0.25, 1.05)
	})
}

// Large objects are owned chunk by chunk: owners change all the time, the circle does not. Mostly 0.92, with a slow link 0.88.
func TestCastOfChunksOfManyOwners(t *testing.T) {
	for what, slow := range map[string]map[int]float64{"all alike": nil, "one slow link": {3: 0.25}} {
		t.Run(what, func(t *testing.T) {
			inCast(t, 8, func(m *castModel) {
				m.whole = 0
				r := m.run(m.put("ckpt", 32), slow)
				r.want(t, 0.6, 0.7, 1.05)
			})
		})
	}
}

// Two broadcasts at once share the links: one is not done long before the other, and both together are as fast as one of their size. Mostly 0.94,
// and within 1 % of each other.
func TestTwoCastsShareTheLinks(t *testing.T) {
	inCast(t, 8, func(m *castModel) {
		a, b := m.put("a", 16), m.put("bb", 16)
		begin := time.Now()
		var last [2]time.Duration
		var wg sync.WaitGroup
		stop := m.trace()
		for i, o := range []chunk.Object{a, b} {
			wg.Go(func() {
				m.cast(o, m.nodes...)
				last[i] = time.Since(begin)
			})
		}
		wg.Wait()
		stop()
		_, sent := m.origin.bytes()
		efficiency := float64(a.Size+b.Size) / castRate / max(last[0], last[1]).Seconds()
		copies := float64(sent) / float64(a.Size+b.Size)
		t.Logf("efficiency %.3f, origin copies %.3f, one took %.1f s and the other %.1f s", efficiency, copies, last[0].Seconds(), last[1].Seconds())
		if ratio := last[0].Seconds() / last[1].Seconds(); efficiency < 0.80 || copies > 1.02 || ratio < 0.8 || ratio > 1.25 {
			t.Error("want at least 0.80, at most 1.02, and about the same time")
		}
	})
}

// Who begins when the others are at half is sent to whoever has time left, and nobody waits for them. One mostly needs 1.02 times what its
// link does, and the others 1.06 times; of three the last 1.09 times.
func TestCastWithLateJoiners(t *testing.T) {
	for _, tt := range []struct {
		late      []int
		own, fast float64
	}{{[]int{4}, 0.94, 0.88}, {[]int{0, 4, 6}, 0.80, 0.80}} {
		t.Run(fmt.Sprint(tt.late), func(t *testing.T) {
			inCast(t, 8, func(m *castModel) {
				o := m.put("ckpt", 32)
				bound := float64(o.Size) / castRate
				var early, late []*castNode
				for i, n := range m.nodes {
					if slices.Contains(tt.late, i) {
						late = append(late, n)
					} else {
						early = append(early, n)
					}
				}
				stop := m.trace()
				took := make(chan []time.Duration, 1)
				go func() {
					time.Sleep(time.Duration(bound / 2 * float64(time.Second)))
					took <- m.cast(o, late...)
				}()
				fast := bound / slices.Max(m.cast(o, early...)).Seconds()
				own := bound / slices.Max(<-took).Seconds()
				stop()
				_, sent := m.origin.bytes()
				copies := float64(sent) / float64(o.Size)
				t.Logf("late ones %.3f, others %.3f of what their links could do, origin copies %.3f", own, fast, copies)
				if own < tt.own || fast < tt.fast || copies > 1.015 {
					t.Errorf("want at least %.2f and %.2f, and at most 1.015 copies", tt.own, tt.fast)
				}
			})
		})
	}
}
