package prefetch

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// If workers each take a batch of consecutive names from one plan, all but the first few of a batch are predicted.
func TestPlanFollowsBatches(t *testing.T) {
	for seed := range uint64(20) {
		r := rand.New(rand.NewPCG(seed, 0))
		workers := 2 + r.IntN(7)
		batch := 20 + r.IntN(300)
		const batchesEach = 3
		var p Plan
		var all []string
		queues := make([][]int, workers)
		for i := range workers * batchesEach * batch {
			all = append(all, fmt.Sprint(i))
			queues[i/batch%workers] = append(queues[i/batch%workers], i)
		}
		p.Add(all...)
		for len(queues) > 0 {
			w := r.IntN(len(queues))
			i := queues[w][0]
			next := p.Next(4 * workers)
			if i%batch >= minRunLength && !slices.Contains(next, all[i]) {
				t.Fatalf("seed %d: name %d, in batches of %d, is not among %v", seed, i, batch, next)
			}
			p.Opened(all[i])
			queues[w] = queues[w][1:]
			if len(queues[w]) == 0 {
				queues = slices.Delete(queues, w, w+1)
			}
		}
	}
}
