package rebalance

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
)

// maxLag is the longest time that a node takes to learn of a change.
const maxLag = time.Second

// A schedule applies random membership changes to a cluster.
type schedule struct {
	*testCluster
	rand   *rand.Rand
	live   []string // owners
	spare  []string
	absent []string // stopped, and able to return with their caches
}

func (s *schedule) take(ids *[]string) string {
	i := s.rand.IntN(len(*ids))
	id := (*ids)[i]
	*ids = slices.Delete(*ids, i, i+1)
	return id
}

// step makes one change, which some nodes see late, and returns its description.
func (s *schedule) step() string {
	var stale []string
	for _, id := range s.live {
		if s.rand.IntN(3) == 0 {
			stale = append(stale, id)
			time.AfterFunc(time.Duration(s.rand.Int64N(int64(maxLag))), func() { s.nodes[id].view.Push(s.History.Current()) })
		}
	}
	mayShrink := len(s.live) > s.replicas+1
	kind := s.rand.IntN(6)
	switch {
	case kind == 0 && mayShrink:
		id := s.take(&s.live)
		if last := s.drain(id, stale...); last.FailedBytes > 0 {
			s.t.Fatalf("drain of %s: %+v", id, last)
		}
		return "drain of " + id
	case kind <= 2 && mayShrink && s.replicas > 1:
		id := s.take(&s.live)
		s.absent = append(s.absent, id)
		s.setState(id, []member.State{member.Restarting, member.Down}[kind%2], stale...)
		return "stop of " + id
	case kind == 3 && len(s.absent) > 0:
		id := s.take(&s.absent)
		s.live = append(s.live, id)
		s.setState(id, member.Alive, stale...)
		return "return of " + id
	case kind == 4 && len(s.absent) > 0:
		id := s.take(&s.absent)
		s.change(id, drains, stale...)
		return "end of the grace period of " + id
	case len(s.spare) > 0:
		id := s.take(&s.spare)
		s.live = append(s.live, id)
		s.change(id, joins, stale...)
		return "join of " + id
	}
	return "nothing"
}

// After any joins, drains, stops, crashes and returns, every chunk is on the members that should hold it, in
// the time that gossip and the link need. There is no origin, and nodes then evict all other copies.
func TestGeneratedSchedules(t *testing.T) {
	shorttest.Skip(t)
	for i, replicas := range []int{1, 2, 2, 3} {
		seed := rand.Uint64()
		t.Logf("%d replicas, seed %d", replicas, seed)
		withCluster(t, shape{owners: 5, spares: 6, objects: 24, replicas: replicas, remote: (i + 1) % 2}, func(_ *testing.T, c *testCluster) {
			s := &schedule{testCluster: c, rand: rand.New(rand.NewPCG(seed, 0))}
			for _, m := range c.Members() {
				if m.NoOwner {
					s.spare = append(s.spare, m.ID)
				} else if m.Zone == "" {
					s.live = append(s.live, m.ID)
				}
			}
			spacing := 4 * maxLag // the lag of the sender, then a receiver's, rounded up by the backoff
			if replicas == 1 {
				spacing = 2 * time.Minute // at testRate
			}
			for range 12 {
				var steps []string
				// Without replicas, changes may overlap: no copy disappears unannounced.
				for len(steps) == 0 || (replicas == 1 && len(steps) < 3 && s.rand.IntN(2) == 0) {
					steps = append(steps, s.step())
					time.Sleep(maxLag)
				}
				time.Sleep(spacing)
				c.checkPlacement(fmt.Sprint("after ", steps))
				for _, id := range s.live {
					c.nodes[id].evictCopies()
				}
			}
		})
	}
}

// Each key that a member holds must have a sample with the same holders before and after a change.
func TestSamplesCoverHeldKeys(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	var members []ring.Member
	for i := range 300 { // most are in one rack, so that keys need further probes
		members = append(members, ring.Member{ID: fmt.Sprint("n", i), Rack: fmt.Sprint(i%10 == 0)})
	}
	before, err := ring.Build(nil, members)
	if err != nil {
		t.Fatal(err)
	}
	after, err := ring.Build(before, slices.Delete(members, 10, 11))
	if err != nil {
		t.Fatal(err)
	}
	for replicas := 1; replicas <= 2; replicas++ {
		outcome := func(key ring.Key) string {
			return fmt.Sprint(dataset.LiveHolders(before, key, replicas), dataset.LiveHolders(after, key, replicas))
		}
		sampled := make(map[string]bool)
		for key := range dataset.MayHold(before, "n0", replicas) {
			sampled[outcome(key)] = true
		}
		for range 100_000 {
			key := ring.Key(random.Uint64())
			if slices.Contains(dataset.LiveHolders(before, key, replicas), "n0") && !sampled[outcome(key)] {
				t.Fatalf("no sample has the holders %s of key %#x", outcome(key), key)
			}
		}
	}
}
