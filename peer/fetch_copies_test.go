package peer

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// withEarlierOwners makes n0 the owner, and all other nodes earlier owners.
func (c *cluster) withEarlierOwners() {
	for _, r := range c.rings {
		r.owners = []string{"n0"}
		r.earlier = c.ids()
	}
}

func TestEarlierOwnersOfAStripedFileAreAskedAtOnce(t *testing.T) {
	const latency = 50 * time.Millisecond
	inCluster(t, 12, 1<<20, func(t *testing.T, c *cluster) {
		c.withEarlierOwners()
		for _, n := range c.nodes {
			n.latency = latency
		}
		within(t, 3*latency, func() {
			if _, err := c.nodes["n0"].read(t.Context(), 0); err != nil {
				t.Error(err)
			}
		})
	})
}

func TestOriginSendsOnlyWhatNoEarlierOwnerHas(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 20 {
		inCluster(t, 6, 1<<20, func(t *testing.T, c *cluster) {
			c.withEarlierOwners()
			const blocks = 16
			cached := make(map[uint32]bool)
			for _, id := range c.ids()[1:] { // each has some whole chunks, and the start of others
				for index := range uint32(2) {
					span := small.ChunkSpan(c.object.Size, index)
					span.Count = uint32(max(0, min(int(span.Count), rng.IntN(24)-12)))
					for b := span.First; b < span.End(); b++ {
						off, n := small.Bytes(c.object.Size, chunk.Span{First: b, Count: 1})
						c.nodes[id].store(b, c.origin.data[off:off+n])
						cached[b] = true
					}
				}
			}
			c.readAll("n0")
			if _, got := c.origin.copies(); got != blocks-len(cached) {
				t.Errorf("the origin sent %d blocks, want %d", got, blocks-len(cached))
			}
		})
	}
}
