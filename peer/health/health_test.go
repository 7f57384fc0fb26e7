package health

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

const (
	frozen     = 1000 * time.Hour
	maxTimeout = 20 * time.Second
)

// A cluster answers the pings of a table.
type cluster struct {
	*Table

	mu          sync.Mutex
	delays      map[string]time.Duration
	errs        map[string]error
	pings       map[string]int
	outstanding map[string]int
}

func inCluster(t *testing.T, f func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{delays: map[string]time.Duration{}, errs: map[string]error{},
			pings: map[string]int{}, outstanding: map[string]int{}}
		c.Table = New(Config{
			MaxTimeout: maxTimeout,
			Witnesses:  func() []string { return []string{"w1", "w2", "w3"} },
			Ping: func(ctx context.Context, id string) error {
				c.mu.Lock()
				c.pings[id]++
				c.outstanding[id]++
				if c.outstanding[id] > 1 {
					t.Errorf("%s has two pings outstanding", id)
				}
				delay, err := c.delays[id], c.errs[id]
				c.mu.Unlock()
				err = errors.Join(err, backoff.Sleep(ctx, delay))
				c.mu.Lock()
				defer c.mu.Unlock()
				c.outstanding[id]--
				return err
			},
		})
		defer c.Close()
		f(t, c)
	})
}

func (c *cluster) set(id string, delay time.Duration, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.delays[id] = delay
	c.errs[id] = err
}

func (c *cluster) pingsOf(id string) int {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pings[id]
}

// check returns the verdict on a member and the time that it took.
func (c *cluster) check(id string) (bool, time.Duration) {
	start := time.Now()
	alive := c.Check(context.Background(), c.Member(id), MinTimeout)
	return alive, time.Since(start)
}

func TestSilenceIsJudgedAgainstOtherMembers(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	for _, tt := range []struct {
		name      string
		suspect   time.Duration
		witnesses [3]time.Duration
		alive     bool
		took      time.Duration
	}{
		{"one member is slow", 2 * s, [3]time.Duration{ms, ms, ms}, false, s},
		{"two witnesses are frozen too", frozen, [3]time.Duration{frozen, frozen, ms}, false, s},
		{"one witness is slow", frozen, [3]time.Duration{400 * ms, ms, ms}, false, s},
		{"all members are slow", 2 * s, [3]time.Duration{2 * s, 2 * s, 2 * s}, true, 2 * s},
		{"a hot member of a busy cluster", 7 * s, [3]time.Duration{400 * ms, 400 * ms, 400 * ms}, true, 7 * s},
		{"a frozen member of a busy cluster", frozen, [3]time.Duration{2 * s, 2 * s, 2 * s}, false, maxTimeout},
		{"this node is cut off", frozen, [3]time.Duration{frozen, frozen, frozen}, false, isolationTimeout},
	} {
		inCluster(t, func(t *testing.T, c *cluster) {
			c.set("suspect", tt.suspect, nil)
			for i, delay := range tt.witnesses {
				c.set(fmt.Sprint("w", i+1), delay, nil)
			}
			alive, took := c.check("suspect")
			if alive != tt.alive || c.Available("suspect") != tt.alive || took < tt.took || took > tt.took+3*s/5 {
				t.Errorf("%s: alive = %v after %v, want %v after %v", tt.name, alive, took, tt.alive, tt.took)
			}
		})
	}
}

func TestStarvedProcessWaitsLonger(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.set("suspect", frozen, nil)
		m := c.Member("suspect")
		c.startJudge(m, MinTimeout)
		s := silence{start: time.Now(), length: 3 * time.Second, lateness: 200 * time.Millisecond}
		if c.convict(m, s, nil) {
			t.Error("convicted after 3 s although this process runs 200 ms late")
		}
		s.lateness = time.Millisecond
		if !c.convict(m, s, nil) {
			t.Error("not convicted after 3 s")
		}
	})
}

func TestPauseCostsOnePingAndLeavesTheTimeout(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.set("paused", 5*time.Second, nil)
		for round := 1; round <= 3; round++ {
			var checks sync.WaitGroup
			for range 100 {
				checks.Go(func() {
					if alive, took := c.check("paused"); alive || took != MinTimeout {
						t.Errorf("round %d: alive = %v after %v", round, alive, took)
					}
				})
			}
			checks.Wait()
			if got := c.Unresponsive(8); !slices.Equal(got, []string{"paused"}) {
				t.Errorf("Unresponsive = %v", got)
			}
			time.Sleep(4*time.Second + 200*time.Millisecond)
			if !c.Available("paused") || c.Busy() || c.pingsOf("paused") != round || c.pingsOf("w1") != round {
				t.Errorf("round %d: available %v, busy %v, pings %v", round, c.Available("paused"), c.Busy(), c.pings)
			}
		}
	})
}

func TestMemberThatIsBehindIsConvictedOnce(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.set("hot", 2*time.Second, nil)
		for round := range 5 {
			if alive, _ := c.check("hot"); alive != (round > 0) {
				t.Errorf("round %d: alive = %v", round, alive)
			}
			time.Sleep(2 * time.Second)
		}
	})
}

func TestOtherTrafficShowsThatAMemberIsAlive(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.set("m", frozen, nil)
		time.AfterFunc(900*time.Millisecond, c.Member("m").Heard)
		if alive, _ := c.check("m"); !alive {
			t.Error("a member that sends data is unresponsive")
		}
	})
}

func TestConfirm(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.set("frozen", frozen, nil)
		c.set("also frozen", frozen, nil)
		start := time.Now()
		c.Confirm(t.Context(), []string{"frozen", "alive", "also frozen"})
		if got := c.Unresponsive(8); len(got) != 2 || !c.Available("alive") || time.Since(start) > 2*tick {
			t.Errorf("unresponsive after %v: %v", time.Since(start), got)
		}
		time.Sleep(roundTripTTL)
		c.set("slow", 500*time.Millisecond, nil)
		for i := range 3 {
			c.set(fmt.Sprint("w", i+1), 500*time.Millisecond, nil)
		}
		c.check("slow")
		c.Confirm(t.Context(), []string{"hot"})
		if n := c.pingsOf("hot"); n != 0 {
			t.Errorf("a report caused %d pings in a busy cluster", n)
		}
	})
}

func TestExclusionDoublesUntilARequestSucceeds(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for _, outcome := range []Outcome{Failed, Succeeded, Failed, Unknown} {
			c.Report("m", outcome)
		}
		wantExclusion := func(length time.Duration) {
			t.Helper()
			if !c.Available("m") {
				t.Fatal("excluded too early")
			}
			c.Report("m", Failed)
			c.Report("m", Failed) // began before the exclusion
			time.Sleep(length/2 - time.Millisecond)
			if c.Available("m") || !c.Available("other") {
				t.Errorf("not excluded for half of %v", length)
			}
			time.Sleep(length/2 + 2*time.Millisecond)
		}
		for i := range 10 {
			wantExclusion(min(minExclusion<<i, maxExclusion))
		}
		c.Report("m", Succeeded)
		wantExclusion(minExclusion)
		if n := c.cfg.Exclusions.Load(); n != 11 || !c.Available("m") {
			t.Errorf("%d exclusions, want 11", n)
		}
	})
}

func TestFailedMemberStaysExcludedUntilItAnswersOrLeaves(t *testing.T) {
	for _, end := range []error{nil, ErrNotMember} {
		inCluster(t, func(t *testing.T, c *cluster) {
			c.set("m", 0, errors.New("connection refused"))
			c.Report("m", Faulty)
			time.Sleep(time.Minute)
			if n := c.pingsOf("m"); c.Available("m") || n > 35 {
				t.Errorf("available %v after %d pings", c.Available("m"), n)
			}
			c.set("m", 0, end)
			time.Sleep(maxPingBackoff + time.Millisecond)
			if !c.Available("m") {
				t.Errorf("still excluded after a ping returned %v", end)
			}
		})
	}
}

func TestSuccessesDoNotHideCorruption(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		corrupt := func(blocks int, every time.Duration) {
			for range blocks {
				time.Sleep(every)
				c.Report("m", Corrupt)
				c.Report("m", Succeeded)
			}
		}
		corrupt(20, 4*time.Second)
		time.Sleep(time.Minute)
		corrupt(maxCorruptBlocks-1, 3*time.Second)
		if c.cfg.Exclusions.Load() != 0 {
			t.Error("excluded for occasional damage")
		}
		corrupt(1, 3*time.Second)
		if c.Available("m") {
			t.Error("not excluded after four corrupt blocks in nine seconds")
		}
	})
}

func TestBypassAffectsOneRoleForAWhile(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.Bypass("m", Holder)
		if c.Preferred("m", Holder) || !c.Preferred("m", Relay) || !c.Available("m") {
			t.Error("want only the role of replica to be bypassed")
		}
		time.Sleep(bypassTime)
		if !c.Preferred("m", Holder) {
			t.Error("still bypassed")
		}
		c.Report("m", Faulty)
		if c.Preferred("m", Holder) {
			t.Error("a failed member is preferred")
		}
	})
}

func TestTableIsBounded(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for i := range maxMembers + 100 {
			c.Bypass(fmt.Sprint(i), Relay)
		}
		if n := c.members.Len(); n > maxMembers {
			t.Errorf("%d members are remembered", n)
		}
	})
}

// Whatever has happened, members never have two pings outstanding, and are available again once
// they answer.
func TestRandomHistoriesRecover(t *testing.T) {
	for range 50 {
		seed := rand.Uint64()
		inCluster(t, func(t *testing.T, c *cluster) {
			rng := rand.New(rand.NewPCG(seed, 0))
			ids := []string{"a", "b", "w1", "w2", "w3"}
			var calls sync.WaitGroup
			for range 200 {
				id := ids[rng.IntN(len(ids))]
				switch rng.IntN(4) {
				case 0:
					errs := []error{nil, nil, errors.New("refused"), ErrNotMember}
					c.set(id, time.Millisecond<<rng.IntN(15), errs[rng.IntN(len(errs))])
				case 1:
					c.Report(id, Outcome(rng.IntN(int(Faulty)+1)))
				case 2:
					calls.Go(func() { c.check(id) })
				case 3:
					calls.Go(func() { c.Confirm(t.Context(), []string{id}) })
				}
				time.Sleep(time.Millisecond << rng.IntN(11))
			}
			for _, id := range ids {
				c.set(id, 0, nil)
			}
			calls.Wait()
			time.Sleep(time.Minute)
			for _, id := range ids {
				if !c.Available(id) || c.Busy() || len(c.Unresponsive(1)) > 0 {
					t.Errorf("seed %d: %s has not recovered", seed, id)
				}
			}
		})
	}
}
