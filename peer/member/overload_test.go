package member

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

// A starvedTransport hands over each packet and stream late, like a process that waits for a CPU.
type starvedTransport struct {
	memberlist.NodeAwareTransport
	packets chan *memberlist.Packet
	streams chan net.Conn
}

func starve(t *testing.T, inner memberlist.NodeAwareTransport, delay func() time.Duration) *starvedTransport {
	s := &starvedTransport{inner, make(chan *memberlist.Packet), make(chan net.Conn)}
	go forwardLate(t, inner.PacketCh(), s.packets, delay)
	go forwardLate(t, inner.StreamCh(), s.streams, delay)
	return s
}

func (s *starvedTransport) PacketCh() <-chan *memberlist.Packet { return s.packets }
func (s *starvedTransport) StreamCh() <-chan net.Conn           { return s.streams }

func forwardLate[T any](t *testing.T, from <-chan T, to chan<- T, delay func() time.Duration) {
	for {
		select {
		case item := <-from:
			time.AfterFunc(delay(), func() {
				select {
				case to <- item:
				case <-time.After(streamTimeout):
					// The member has crashed, and its kernel would reset the connection. A pipe has no buffer, so
					// memberlist's first write, which has no deadline, would otherwise block its probes for good.
					if conn, ok := any(item).(net.Conn); ok {
						conn.Close()
					}
				case <-t.Context().Done():
				}
			})
		case <-t.Context().Done():
			return
		}
	}
}

func TestSlowMembersDoNotFail(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stopAll()
		var delay atomic.Int64
		c.wrap = func(inner memberlist.NodeAwareTransport) memberlist.Transport {
			return starve(t, inner, func() time.Duration { return time.Duration(delay.Load()) })
		}
		c.addMany(4 + r.IntN(12))
		time.Sleep(time.Minute)
		for range 5 {
			delay.Store(int64(streamTimeout/2) + r.Int64N(int64(streamTimeout/3)))
			time.Sleep(time.Minute)
		}
		for _, n := range c.nodes {
			if failures := n.Stats().Leaves.Load(); failures > 0 {
				t.Errorf("%s saw %d members fail", n.cfg.ID, failures)
			}
		}

		c.nodes[0].crash()
		time.Sleep(3 * time.Minute)
		if failures := c.nodes[1].Stats().Leaves.Load(); failures != 1 {
			t.Errorf("%d members failed after one had crashed", failures)
		}
	})
}

func TestSlowChangesAreBatchedWhileTheClusterGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const joins = 30
		c := newCluster(t)
		defer c.stopAll()
		c.changeTime = time.Second
		first := c.add("first")
		for i := range joins {
			time.Sleep(DefaultBatch / 2)
			c.add(fmt.Sprint(i))
		}
		if calls := first.Stats().Changes.Load(); calls > 2+joins/2/batchPerChangeTime {
			t.Errorf("%d changes of a second each in %d s", calls, joins/2)
		}
		time.Sleep(2*DefaultBatch + 2*c.changeTime) // a quiet view ends the batch
		first.mu.Lock()
		defer first.mu.Unlock()
		if len(first.latest) != 1+joins {
			t.Errorf("the last change had %d members, want %d", len(first.latest), 1+joins)
		}
	})
}

func TestMembersThatArriveDuringASlowChangeDelaySettling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stopAll()
		c.add("seed")
		time.Sleep(time.Minute)
		c.changeTime = 5 * time.Second
		slow := c.add("slow")
		c.changeTime = 0
		time.Sleep(time.Second)
		c.addMany(5)
		<-slow.Settled()
		slow.mu.Lock()
		defer slow.mu.Unlock()
		if len(slow.latest) != len(c.nodes) {
			t.Errorf("settled with %d of %d members", len(slow.latest), len(c.nodes))
		}
	})
}
