package disk

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

// With a dataset of twice the cache, every shuffled epoch hits nearly all that the cache can hold.
func TestHitRatioOverShuffledEpochs(t *testing.T) {
	for _, shards := range []int{1, 7, 64} {
		synctest.Test(t, func(t *testing.T) {
			const blocks = 448
			cfg := testConfig(memoryDir(t))
			cfg.SizeBytes = blocks / 2 * testBlock
			cfg.Policy = &testPolicy{}
			d := openDir(t, cfg)
			start(t, d)
			rng := rand.New(rand.NewPCG(1, 0))
			for epoch := range 4 {
				hits := 0
				for _, i := range rng.Perm(shards) {
					c := newContent(fmt.Sprint("m/own", i), blocks/shards*testBlock)
					f := c.acquire(t, d)
					for block := range f.Blocks() {
						if f.Has(block) {
							hits++
						}
						_ = f.Put(c.block(small, block)) // half of them do not fit
						time.Sleep(10 * time.Millisecond)
					}
					f.Release()
				}
				t.Logf("%d shards, epoch %d: %d hits of %d", shards, epoch, hits, blocks)
				if epoch > 0 && hits < blocks*47/100 {
					t.Error("too few hits")
				}
			}
		})
	}
}
