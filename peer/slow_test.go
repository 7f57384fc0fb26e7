package peer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/transfer"
)

// SEMANTICS C9: Once a node was found to have a slower link than the others, nobody who fills an object waits for what it has yet to get, and what it owns is fetched once by those who want it. Until then, some five seconds, and a little longer where several are slow, the others may be slowed. The owner of an object below 64 chunks is not found.
//
// The owner is slow, and neither sends a block nor asks the origin.
func TestSlowOwnerDelegates(t *testing.T) {
	inCluster(t, 6, 512<<10, func(t *testing.T, c *cluster) {
		c.origin.delay = func(ctx context.Context) error { return pause(ctx, 10*time.Millisecond) }
		for _, n := range c.nodes {
			n.fill = true
		}
		slow := c.nodes["n0"]
		slow.server.gate.link.slow.Store(time.Now().Add(time.Hour).UnixNano())
		within(t, 2*time.Second, func() { c.readAll("n1", "n2", "n3", "n4", "n5") })
		within(t, 2*time.Second, func() { c.readAll("n0") })
		c.wantCopies(1, 8)
		if sent := slow.peers.cfg.Transfer.Stats().SentBlocks.Load(); sent > 0 {
			t.Errorf("the slow owner sent %d blocks", sent)
		}
		if n := slow.peers.Stats().ActedAsOwner.Load(); n > 0 {
			t.Errorf("the slow owner asked the origin %d times", n)
		}
	})
}

// Who cannot reach a slow owner asks its successor, which gets the chunk from those who have it.
func TestSuccessorOfASlowOwner(t *testing.T) {
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		for _, n := range c.nodes {
			n.fill = true
		}
		slow := c.nodes["n0"]
		slow.server.gate.link.slow.Store(time.Now().Add(time.Hour).UnixNano())
		c.net.sever("n3", "n0:1")
		c.readAll("n2")
		c.readAll("n3")
		c.wantCopies(1, 8)
		if sent := slow.peers.cfg.Transfer.Stats().SentBlocks.Load(); sent > 0 {
			t.Errorf("the slow owner sent %d blocks", sent)
		}
	})
}

// A delegate that dies is replaced by who asks next. Were that the owner, which is slow, it would ask the origin
// itself, as nobody else is there, and who asks after it would not wait for it.
func TestDelegateDies(t *testing.T) {
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		for _, n := range c.nodes {
			n.fill = true
		}
		c.nodes["n0"].server.gate.link.slow.Store(time.Now().Add(time.Hour).UnixNano())
		c.readAll("n1")
		c.net.kill("n1:1")
		within(t, 20*time.Second, func() { c.readAll("n2", "n3") })
		within(t, 20*time.Second, func() { c.readAll("n0") })
		c.wantCopies(2, 16)
	})
}

// receives has the link count what a test says.
func (l *link) receives(f func() int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.received = f
}

// A node that sends slowly refuses those who were sent to it, and gives its owner what that one asks for, as on leaving.
func TestWhoSendsSlowlyGivesItsOwner(t *testing.T) {
	inCluster(t, 2, 64<<10, func(t *testing.T, c *cluster) {
		c.readAll("n1")
		g := c.nodes["n1"].server.gate
		g.link.narrow.Store(time.Now().Add(time.Hour).UnixNano())
		req := transfer.Request{Request: chunk.Request{Object: c.object, ID: c.object.ID(), Span: small.ChunkSpan(c.object.Size, 0),
			Background: true, OnlyIfCached: true, From: "n0"}}
		if v := g.Admit(t.Context(), req); v.Refuse == nil {
			t.Error("it serves whom somebody sent to it")
		}
		req.Settled = true
		if v := g.Admit(t.Context(), req); v.Refuse != nil {
			t.Errorf("it refuses its owner: %v", v.Refuse)
		}
	})
}

// A node knows that it sends slowly when as little left it to several others, one after the other, and when one of them gets more from
// elsewhere while no more leaves this node.
func TestWhoSendsSlowly(t *testing.T) {
	var sent int64
	now := time.Unix(1e9, 0)
	l := newLink(func() int64 { return 0 }, func() int64 { return sent })
	later := func(d time.Duration, rate int64) { now = now.Add(d); sent += int64(d.Seconds() * float64(rate)) }
	for i, c := range []struct {
		member string
		alone  float64
		want   bool
	}{{"a", 100, false}, {"b", 100, false}, {"a", 100, false}, {"b", 90, false}, {"c", 30, false}, {"d", 0, false}, {"e", 100, true}} {
		if got := l.finds(c.member, c.alone, now); got != c.want {
			t.Errorf("%d: %s: %v", i, c.member, got)
		}
		later(time.Second, 100)
	}
	if l.agrees(true, now) || l.agrees(true, now.Add(agreeAfter/2)) || l.agrees(false, now.Add(agreeAfter)) ||
		l.agrees(true, now.Add(2*agreeAfter)) || !l.agrees(true, now.Add(3*agreeAfter)) {
		t.Error("one has to agree twice in a row, some time apart")
	}
	if !l.sendsLittleSince("a", now) || l.sendsLittleSince("nobody", now) {
		t.Error("a found slow is not believed, or one that was not is")
	}
	l.finds("f", 100, now)
	later(3*time.Second, 400)
	if l.sendsLittleSince("f", now) {
		t.Error("four times as much leaves this node now")
	}
	later(foundFor, 0)
	if l.sendsLittleSince("f", now) {
		t.Error("it is believed for ever")
	}
	for i := range 3 * maxFound {
		l.finds(string(rune('A'+i)), 0, now)
	}
	if len(l.found) > maxFound {
		t.Errorf("%d are remembered", len(l.found))
	}
}

// What one object came at says nothing of how slow the link is for the next one.
func TestSlowForOneObject(t *testing.T) {
	inCluster(t, 1, 1, func(t *testing.T, c *cluster) {
		s, first := c.nodes["n0"].server, c.object.ID()
		var came atomic.Int64
		s.gate.link.receives(came.Load)
		for range 3 {
			time.Sleep(time.Second)
			came.Add(1 << 20)
			s.slow("n1", first, 1<<30)
		}
		time.Sleep(otherFor)
		if slow, by := s.IsSlow(first); !slow || by != "" { // as little came from others too: nobody else is doubted any more
			t.Errorf("slow %v, found by %q", slow, by)
		}
		if slow, _ := s.IsSlow(chunk.ObjectID{1}); slow {
			t.Error("slow for another object too")
		}
	})
}

// Only a rate that tells counts: a node whose link is full of what others send is not slow.
func TestSlowIsFoundByWhatComes(t *testing.T) {
	inCluster(t, 1, 1, func(t *testing.T, c *cluster) {
		s := c.nodes["n0"].server
		var came atomic.Int64
		s.gate.link.receives(came.Load)
		isSlow := func() bool { return s.gate.link.slow.Load() > time.Now().UnixNano() }
		for _, per := range []int64{1000, 900, 600} {
			for range 5 {
				s.slow("n1", c.object.ID(), 1000)
				time.Sleep(time.Second)
				came.Add(per)
			}
			if isSlow() {
				t.Errorf("slow at %d of 1000", per)
			}
		}
		for range 3 {
			s.slow("n1", c.object.ID(), 1000)
			time.Sleep(time.Second)
			came.Add(250)
		}
		if !isSlow() {
			t.Error("not slow at 250 of 1000")
		}
		time.Sleep(slowFor)
		if isSlow() {
			t.Error("slow for ever")
		}
	})
}

// A member that failed long ago is asked for all for which it is named, not for one chunk alone until that has come.
func TestNamedMemberIsAskedBesideItsProbe(t *testing.T) {
	inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
		c.readAll("n1")
		asker := c.nodes["n2"].peers
		asker.breakers.failed("n1", time.Now(), true)
		if asker.breakers.allowNamed("n1", time.Now()) {
			t.Error("it may be asked right after it failed")
		}
		time.Sleep(time.Second)
		asker.breakers.allow("n1", time.Now()) // the probe
		c.readAll("n2")
		if n := asker.Stats().RedirectsFollowed.Load(); n != 1 {
			t.Errorf("%d redirects were followed, want 1", n)
		}
	})
}
