package cache

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
)

// At most a block's size is attributed to its source, and exactly that if it is read in order.
func TestAttributionCountsBlockOnce(t *testing.T) {
	const n = 100_000
	for _, step := range []int{1, 999, 10240, n - 1, n} {
		var a attribution
		a.add(5, 6, n, FromPeer)
		for off := 0; off < n; off += step {
			if got := a.take(5, min(step, n-off), off+step >= n, FromDisk); got != FromPeer {
				t.Fatalf("read size %d, offset %d: unexpected source %v", step, off, got)
			}
		}
		if got := a.take(5, 1, false, FromDisk); got != FromDisk {
			t.Errorf("read size %d, second pass: unexpected source %v", step, got)
		}
	}

	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	var a attribution
	var sum atomic.Int64
	var wg sync.WaitGroup
	a.add(0, 1, n, FromOrigin)
	for worker := range 8 {
		rng := rand.New(rand.NewPCG(seed, uint64(worker)))
		wg.Go(func() {
			for range 200 {
				part := 1 + rng.IntN(n/100)
				if a.take(0, part, false, FromMemory) == FromOrigin {
					sum.Add(int64(part))
				}
			}
		})
	}
	wg.Wait()
	if sum.Load() > n {
		t.Errorf("%d bytes of %d came from the origin", sum.Load(), n)
	}
}

func TestAttributionEndsAtLastByte(t *testing.T) {
	var a attribution
	a.add(0, 1, 100, FromPeer)
	a.add(0, 1, 100, FromOrigin) // evicted and fetched again
	if got := a.take(0, 10, true, FromDisk); got != FromOrigin {
		t.Errorf("final bytes: unexpected source %v", got)
	}
	if got := a.take(0, 10, false, FromDisk); got != FromDisk {
		t.Errorf("earlier bytes read afterwards: unexpected source %v", got)
	}
}

func (a *attribution) allocatedGroups() (n int) {
	for range a.groups.Range {
		n++
	}
	return n
}

func TestAttributionFreesEmptyGroups(t *testing.T) {
	const blocks = 5*groupBlocks + 3
	var a attribution
	a.add(blocks-1, blocks, 7, FromOrigin)
	for b := range uint32(blocks - 1) {
		a.add(b, blocks, 7, FromPeer)
		if got := a.take(b, 7, true, FromDisk); got != FromPeer {
			t.Fatalf("block %d: from %v", b, got)
		}
		if got := a.allocatedGroups(); got > 2 {
			t.Fatalf("at block %d, with one other mark: %d groups", b, got)
		}
	}
	if got := a.take(blocks-1, 7, true, FromDisk); got != FromOrigin {
		t.Errorf("unread block: unexpected source %v", got)
	}
}

func TestAttributionConcurrent(t *testing.T) {
	const blocks = 5*groupBlocks + 3
	const workers = 4
	var a attribution
	var wg sync.WaitGroup
	for worker := range uint32(workers) {
		wg.Go(func() {
			for b := worker; b < blocks; b += workers {
				a.add(b, blocks, 7, FromOrigin)
				if got := a.take(b, 7, true, FromDisk); got != FromOrigin {
					t.Errorf("block %d: from %v", b, got)
				}
			}
		})
	}
	wg.Wait()
}

func TestScatteredMarksAreBounded(t *testing.T) {
	var a attribution
	for i := range uint32(maxGroups + 10) {
		a.add(i*groupBlocks, 1<<28, 10, FromOrigin)
	}
	if got := a.allocatedGroups(); got != maxGroups {
		t.Errorf("%d groups, want %d", got, maxGroups)
	}
}
