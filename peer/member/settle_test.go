package member

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func (n *node) hasSettled() bool {
	select {
	case <-n.Settled():
		return true
	default:
		return false
	}
}

func TestLoneNodeAndJoinerOfStableClusterDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stopAll()
		c.eventually(100*time.Millisecond, "a lone node settles", c.add("first").hasSettled)
		c.addMany(5)
		time.Sleep(10 * time.Second)
		c.eventually(100*time.Millisecond, "a joiner settles", c.add("last").hasSettled)
	})
}

// Nodes start at random times, each with all addresses as seeds. None settles with a partial view.
func TestNodesThatStartTogetherSettleOnTheWholeCluster(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed: %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	synctest.Test(t, func(t *testing.T) {
		const size = 24
		c := newCluster(t)
		defer c.stopAll()
		var seeds []string
		var addrs []netip.AddrPort
		for i := range size {
			addrs = append(addrs, c.net.Addr())
			seeds = append(seeds, addrs[i].String())
		}
		known := make(chan int, size)
		for i, addr := range addrs {
			cfg := c.config(fmt.Sprint("id-", i))
			cfg.Join = seeds
			n := c.start(cfg, addr)
			c.nodes = append(c.nodes, n)
			go func() {
				<-n.Settled()
				members, _, _, _ := n.seen()
				known <- members
			}()
			time.Sleep(time.Duration(random.Int64N(int64(200 * time.Millisecond))))
		}
		lastStart := time.Now()
		for range size {
			// Gossip can miss a join until the next state exchange.
			if members := <-known; members < size-2 {
				t.Errorf("a node settled with %d of %d members", members, size)
			}
		}
		if wait := time.Since(lastStart); wait > 15*time.Second {
			t.Errorf("the last node settled %v after the last start", wait)
		}
	})
}

// The rule: a new node that has caught up has applied every member that it knew, however slowly it builds its ring.
func TestNewNodeCatchesUpWithoutWaitingForItsBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stopAll()
		c.add("first")
		c.changeTime = time.Second
		slow := c.add("slow")
		c.changeTime = 0
		time.Sleep(100 * time.Millisecond)
		const minChecks = 2
		for i := range 10 {
			c.add(fmt.Sprint("late-", i))
			time.Sleep(400 * time.Millisecond)
			known := len(slow.Members())
			start := time.Now()
			slow.CatchUp(t.Context())
			if isClosed(slow.Settled()) && i >= minChecks { // no member joins during these waits
				break
			}
			if applied, _, _, _ := slow.seen(); applied < known {
				t.Errorf("%d of %d known members are applied", applied, known)
			}
			if took := time.Since(start); took > 2*time.Second {
				t.Errorf("catching up took %v, which is more than two builds", took)
			}
		}
		<-slow.Settled()
		c.add("last")
		time.Sleep(400 * time.Millisecond)
		start := time.Now()
		slow.CatchUp(t.Context())
		if took := time.Since(start); took > 0 {
			t.Errorf("a settled node waited for %v", took)
		}
	})
}

// Two nodes find each other before the other seeds are up, and those do not happen to contact them.
func TestEarlyNodesAskSeedsAgainBeforeSettling(t *testing.T) {
	for i := range 10 {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t)
			defer c.stopAll()
			lateConfig := c.config("late")
			lateAddr := c.net.Addr()
			c.add("first")
			time.Sleep(time.Duration(i) * quietPerDoubling)
			cfg := c.config("second")
			cfg.Join = append(cfg.Join, lateAddr.String())
			second := c.start(cfg, c.net.Addr())
			time.Sleep(quietPerDoubling)
			c.nodes = append(c.nodes, second, c.start(lateConfig, lateAddr))
			<-second.Settled()
			c.agree(3, second)
		})
	}
}

// A node proceeds at the first answer of a seed, while its other contacts may still be pending.
func TestPendingSeedsCountAsStarting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stopAll()
		start := time.Now()
		c.add("first")
		cfg := c.config("second")
		silent := []netip.AddrPort{c.net.Addr(), c.net.Addr()}
		c.net.Partition(func(_, to netip.AddrPort) bool { return slices.Contains(silent, to) })
		for _, addr := range silent {
			cfg.Join = append(cfg.Join, addr.String())
		}
		time.Sleep(2 * quietPerDoubling) // enough for a cluster of two
		second := c.start(cfg, c.net.Addr())
		c.nodes = append(c.nodes, second)
		<-second.Settled()
		if early := time.Until(SettledAt([]time.Time{start}, 4)); early > 0 {
			t.Errorf("settled %v too early for a cluster of four", early)
		}
	})
}

func TestSettlingIsBoundedWhileTheClusterGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stopAll()
		c.addMany(3)
		watched := c.add("watched")
		start := time.Now()
		for i := 0; !watched.hasSettled() && time.Since(start) < 2*MaxSettleTime; i++ {
			c.add(fmt.Sprint("late-", i))
			time.Sleep(time.Second)
		}
		if wait := time.Since(start); wait < 30*time.Second || wait > 33*time.Second {
			t.Errorf("settled after %v, want about %v", wait, MaxSettleTime)
		}
	})
}

func TestSteadyChurnDoesNotUnsettleALargeSet(t *testing.T) {
	now := time.Now()
	for recent, want := range map[int]bool{0: true, 20: true, 21: false} {
		arrivals := make([]time.Time, 1000)
		for i := range recent {
			arrivals[i*7] = now
		}
		if got := SettledAt(arrivals, len(arrivals)).Before(now); got != want {
			t.Errorf("%d of 1000 are new: settled = %v, want %v", recent, got, want)
		}
	}
}

func TestJoinTimeAndDatasetsReachOtherMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stopAll()
		observer := c.add("b")
		cfg := c.config("a")
		cfg.FirstJoined = time.Now().Add(-time.Hour)
		n := c.start(cfg, c.net.Addr())
		c.nodes = append(c.nodes, n)
		c.eventually(5*time.Second, "join", c.allKnow(2))
		datasets := NewDatasets([]uint32{7})
		if err := n.SetDatasets(t.Context(), datasets); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		members := observer.Members()
		if members[0].FirstJoined != cfg.FirstJoined.UnixNano() || members[0].Datasets != datasets {
			t.Errorf("received %+v", members[0])
		}
		if members[1].FirstJoined != members[1].Started {
			t.Errorf("a member without a saved join time is %+v", members[1])
		}
	})
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
