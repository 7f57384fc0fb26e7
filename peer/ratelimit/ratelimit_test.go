package ratelimit

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ratelimit/ratelimitpb"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

func TestLeasesStayWithinRate(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const rate = 1000.0
		var l ledger
		now := time.Unix(1000, 0)
		granted := map[string]account{}
		for range rapid.IntRange(1, 400).Draw(t, "requests") {
			now = now.Add(time.Duration(rapid.IntRange(0, 200).Draw(t, "delay")) * time.Millisecond)
			id := fmt.Sprint(rapid.IntRange(0, 99).Draw(t, "member"))
			demand := rapid.Float64Range(0, 2*rate).Draw(t, "demand")
			g := l.request(now, rate, id, demand, 10)
			granted[id] = account{rate: g.BytesPerSecond, expires: now.Add(g.TTL)}
			sum := 0.0
			for _, a := range granted {
				if a.expires.After(now) {
					sum += a.rate
				}
			}
			if g.BytesPerSecond > demand || g.TTL <= 0 || g.TTL > time.Second || sum > rate+1e-6 {
				t.Fatalf("granted %+v for demand %f; leases sum to %f", g, demand, sum)
			}
		}
	})
}

func TestSharesAreMaxMinFair(t *testing.T) {
	var l ledger
	got := map[string]float64{}
	for i := range 60 {
		for id, demand := range map[string]float64{"a": 100, "b": 1000, "c": 1000, "d": 50} {
			got[id] = l.request(time.Unix(1000, int64(i)*int64(shortTTL)), 1000, id, demand, 4).BytesPerSecond
		}
	}
	for id, want := range map[string]float64{"a": 100, "b": 425, "c": 425, "d": 50} {
		if math.Abs(got[id]-want) > 1e-6 {
			t.Errorf("%s has %f, want %f", id, got[id], want)
		}
	}
}

func TestLargeLedgerIsNotScannedPerRequest(t *testing.T) {
	const size = 10_000
	var l ledger
	scans := 0
	for i := range 2 * size {
		l.request(time.Unix(1000, int64(i)*int64(leaseTTL/size)), 1e9, fmt.Sprint(i%size), 1e9, size)
		if i >= size && l.requests == 0 {
			scans++
		}
	}
	if scans > 20 {
		t.Errorf("one round of renewals scanned the ledger %d times", scans)
	}
}

const testRate = 100 << 20

type testCluster struct {
	*rpctest.Cluster
	managers    []*Manager
	coordinator int
	bytes       atomic.Int64
}

func withCluster(t *testing.T, size int, test func(*testing.T, *testCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &testCluster{Cluster: rpctest.New(size)}
		defer c.Close()
		for _, n := range c.Nodes {
			m := NewManager(n.Endpoint, c.History.Current, testRate)
			c.managers = append(c.managers, m)
			n.Go(m.Run)
		}
		c.coordinator = slices.IndexFunc(c.Nodes, func(n *rpctest.Node) bool { return n.ID == c.managers[0].coordinator("o") })
		test(t, c)
	})
}

func (c *testCluster) startReader(i int) {
	c.Nodes[i].Go(func(ctx context.Context) {
		for ctx.Err() == nil && c.managers[i].Origin("o").WaitN(ctx, 64<<10) == nil {
			c.bytes.Add(64 << 10)
		}
	})
}

// expectRate checks the traffic of the next five seconds as a fraction of the limit.
func (c *testCluster) expectRate(t *testing.T, phase string, least float64) {
	t.Helper()
	c.bytes.Store(0)
	time.Sleep(5 * time.Second)
	if got := float64(c.bytes.Load()) / (5 * testRate); got < least || got > 1.1 {
		t.Errorf("%s: %.3f of the limit, want %.2f to 1.1", phase, got, least)
	}
}

// SEMANTICS O6: With `--max-origin-rate`, the whole cluster's origin traffic, averaged over a few seconds, is at most
// 1.1 times that rate. This holds for any number of nodes, and also if the node that divides the rate among them
// fails.
func TestRateHoldsAcrossCoordinatorFailure(t *testing.T) {
	withCluster(t, 50, func(t *testing.T, c *testCluster) {
		for i := range c.Nodes {
			if i != c.coordinator {
				c.startReader(i)
			}
		}
		c.expectRate(t, "start", 0.8)
		c.expectRate(t, "steady state", 0.95)
		c.Nodes[c.coordinator].Frozen.Store(true)
		c.expectRate(t, "frozen coordinator", 0.65)
		c.Kill(c.Nodes[c.coordinator])
		c.expectRate(t, "new coordinator", 0.85)
		c.expectRate(t, "settled", 0.95)
	})
}

func TestSingleReaderGetsWholeRate(t *testing.T) {
	withCluster(t, 20, func(t *testing.T, c *testCluster) {
		c.startReader(0)
		time.Sleep(settleTime + 2*leaseTTL)
		c.expectRate(t, "settled", 0.95)
	})
}

func TestReturningCoordinatorSettlesAgain(t *testing.T) {
	withCluster(t, 4, func(t *testing.T, c *testCluster) {
		lease := func(node int) float64 {
			g := c.managers[node].lease("o", "m", testRate, testRate)
			return g.BytesPerSecond / testRate
		}
		expectSettling := func(phase string) {
			for i, want := range []float64{0.25, 0.25, 0.25, 1} {
				if i > 0 {
					time.Sleep(leaseTTL)
				}
				if got := lease(c.coordinator); got != want {
					t.Errorf("%s: lease %d is %v of the rate, want %v", phase, i, got, want)
				}
			}
		}
		expectSettling("first term")
		id := c.Nodes[c.coordinator].ID
		c.Update(id, func(m *member.Member) { m.State = member.Down })
		time.Sleep(leaseTTL)
		c.Update(id, func(m *member.Member) { m.State = member.Alive })
		expectSettling("second term")
		time.Sleep(demandTTL + 1)
		expectSettling("after a pause")
		if got := lease((c.coordinator + 1) % 4); got != 0 {
			t.Errorf("a member that is not the coordinator leased %v of the rate", got)
		}
	})
}

func TestCanceledWaiterReleasesLimiter(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		m := c.managers[0]
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := m.Origin("o").WaitN(ctx, 10*testRate); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("WaitN = %v, want a timeout", err)
		}
		if err := m.Origin("o").WaitN(t.Context(), 1); err != nil {
			t.Error(err)
		}
		time.Sleep(2 * idleTimeout)
		synctest.Wait()
		if len(m.limiters)+len(m.ledgers) != 0 {
			t.Errorf("idle manager has %d limiters and %d ledgers", len(m.limiters), len(m.ledgers))
		}
	})
}

func TestMalformedLeaseRequest(t *testing.T) {
	for i, req := range []*ratelimitpb.LeaseRequest{
		{LimitBytesPerSecond: math.NaN()},
		{LimitBytesPerSecond: -1},
		{DemandBytesPerSecond: math.Inf(1)},
		{Origin: make([]byte, 1<<16)},
	} {
		if _, err := new(server).Lease(t.Context(), req); err == nil {
			t.Errorf("request %d was accepted", i)
		}
	}
}

func TestOnlyALimitThatIsReachedThrottles(t *testing.T) {
	for _, share := range []float64{0.1, 0.5, 2} { // the speed of the origin, relative to the limit
		withCluster(t, 3, func(t *testing.T, c *testCluster) {
			const readBytes = 1 << 20
			o := c.managers[0].Origin("o")
			ticks := time.Tick(time.Duration(readBytes / (share * testRate) * float64(time.Second)))
			for start := time.Now(); time.Since(start) < 4*throttlePeriod; <-ticks {
				if err := o.WaitN(t.Context(), readBytes); err != nil {
					t.Fatal(err)
				}
			}
			if throttled := !o.LastThrottled().IsZero(); throttled != (share > 1) {
				t.Errorf("at %g times the limit, throttled = %t", share, throttled)
			}
		})
	}
}
