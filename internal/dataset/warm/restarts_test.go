package warm

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/peer/member"
)

func (c *testCluster) setState(state member.State, nodes ...int) {
	for _, i := range nodes {
		c.Update(c.Nodes[i].ID, func(m *member.Member) { m.State = state })
	}
}

// A rollout of any width and order reports no loss and loads nothing, although it replaces the coordinator and
// can last longer than restartWait. A copy that a running member loses meanwhile is reported.
func TestTargetDuringRollout(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	for replicas := range 4 { // 0 stands for every node
		size := 4 + random.IntN(4)
		files := numbered("d/%d", 20)
		files["d/striped"] = 16 * mib
		withCluster(t, size, files, func(t *testing.T, c *testCluster) {
			target := newTarget("a", fmt.Sprint(random.Int()))
			target.Replicas = int64(replicas)
			target.EveryNode = replicas == 0
			c.syncUntil(target, PhaseCached)
			loaded := c.OriginBytes.Load()
			for wave := range slices.Chunk(random.Perm(size), 1+random.IntN(size-1)) {
				c.setState(member.Restarting, wave...)
				running := slices.IndexFunc(c.Members(), func(m member.Member) bool { return m.State == member.Alive })
				for range 6 {
					time.Sleep(restartWait / 10)
					s, err := c.services[running].Sync(t.Context(), target)
					if err != nil || !slices.Contains([]string{PhasePending, PhaseRestarting, PhaseCached}, s.Phase) {
						t.Fatalf("%d replicas while nodes %v of %d restart: %+v, %v", replicas, wave, size, s, err)
					}
				}
				c.setState(member.Alive, wave...)
			}
			c.syncUntil(target, PhaseCached)
			expect(t, "origin bytes", c.OriginBytes.Load(), loaded)

			coordinator := c.services[0].targets.coordinator(target.Name)
			restarting := size - 1
			if c.Nodes[restarting].ID == coordinator {
				restarting--
			}
			c.setState(member.Restarting, restarting)
			for _, n := range c.Nodes {
				for key, bytes := range files {
					n.Evict(object("b", key, bytes))
				}
			}
			c.syncUntil(target, PhaseDataLost)
		})
	}
}
