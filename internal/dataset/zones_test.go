package dataset_test

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/peer/member"
)

// An owner protects a dataset exactly while a node of its zone, or of a zone without owners, has claimed it.
func TestClaimProtectsTheZonesThatServeIt(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	synctest.Test(t, func(t *testing.T) {
		zones := []string{"a", "b", "b", "c", ""}
		c := datasettest.New(len(zones), zones...)
		defer c.Close()
		releases := make(map[int]func())
		for range 100 {
			switch i := random.IntN(len(zones)); {
			case i > 0 && random.IntN(3) == 0:
				c.Update(c.Nodes[i].ID, func(m *member.Member) { m.NoOwner = !m.NoOwner })
			case releases[i] == nil:
				releases[i] = c.Nodes[i].Policy.Registry.Claim(t.Context(), dataset.Rule{Dataset: prefix("d/"), Tenant: "x"})
			default:
				releases[i]()
				delete(releases, i)
			}
			time.Sleep(dataset.ReleaseDelay + time.Second)
			hasOwner := make(map[string]bool)
			for _, m := range c.Members() {
				hasOwner[m.Zone] = hasOwner[m.Zone] || !m.NoOwner
			}
			for i, zone := range zones {
				want := evict.Idle
				for holder := range releases {
					if zones[holder] == zone || !hasOwner[zones[holder]] {
						want = evict.Protected
					}
				}
				if hasOwner[zone] {
					expectClass(t, c.Nodes[i:i+1], "d/x", want)
				}
			}
		}
	})
}
