package disk

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// An externally resized file must not be used for passthrough.
func TestBackingOfWrongLength(t *testing.T) {
	for _, size := range []int64{0, 2*chunk.MinBlockBytes + 1, 3*chunk.MinBlockBytes + 1} {
		c := newContent("key", 3*chunk.MinBlockBytes)
		d := openDir(t, testConfig(t.TempDir()))
		f := c.acquire(t, d)
		for b := range f.Blocks() {
			if err := f.Put(c.block(small, b)); err != nil {
				t.Fatal(err)
			}
		}
		if _, ok := f.Backing(); !ok {
			t.Fatal("a whole file is not eligible for passthrough")
		}
		truncate(t, d.store.dataPath(c.id), size)
		if _, ok := f.Backing(); ok {
			t.Errorf("a file of %d bytes is eligible for passthrough for one of %d", size, c.obj.Size)
		}
		if n := d.stats.Lost[LossTruncated].Load(); n != 1 {
			t.Errorf("the loss is counted %d times", n)
		}
		f.Release()
		again := c.acquire(t, d)
		if again.PresentBlocks() != 0 {
			t.Errorf("unlinked object still has %d blocks", again.PresentBlocks())
		}
		again.Release()
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}
}

// passesThrough opens c and reports whether it gets passthrough. It then waits for the work that this has started.
func (c content) passesThrough(t *testing.T, d *Dir) bool {
	defer synctest.Wait()
	f := c.acquire(t, d)
	defer f.Release()
	_, ok := f.Backing()
	return ok
}

// failChecksum stores a new file, damages it, and lets d find the damage.
func failChecksum(t *testing.T, d *Dir, key string) {
	c := newContent(key, 2*testBlock)
	c.store(t, d)
	flipData(t, d, c, 7)
	f := c.acquire(t, d)
	defer f.Release()
	f.Suspect(0)
}

// Whatever the order of events, damage from before the last checksum failure is not passed through.
func TestChecksumFailureEndsTrustInOtherFiles(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewPCG(seed, 0))
		d := openDir(t, testConfig(t.TempDir()))
		defer start(t, d)()
		for round := range 20 {
			c := newContent(fmt.Sprint(round), testBlock+1+rng.IntN(3*testBlock))
			c.store(t, d)
			if rng.IntN(2) == 0 && !c.passesThrough(t, d) {
				t.Fatal("a file that was written after the last failure has no passthrough")
			}
			flipData(t, d, c, rng.Int64N(c.obj.Size))
			failChecksum(t, d, fmt.Sprint("found", round))
			for range 3 {
				if rng.IntN(2) == 0 {
					d.files.trim(0, 1) // leaves only the stamp
				}
				if c.passesThrough(t, d) {
					t.Fatalf("round %d: a damaged file has passthrough", round)
				}
			}
		}
	})
}

func TestRecurringChecksumFailuresCauseNoRereading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := openDir(t, testConfig(t.TempDir()))
		defer start(t, d)()
		c := newContent("intact", 3*testBlock)
		c.store(t, d)
		check := func(when string, wantPassthrough bool, wantRereads int64) {
			c.passesThrough(t, d)
			d.files.trim(0, 1)
			passes := c.passesThrough(t, d)
			if got := d.stats.VerifiedBytes.Load(); passes != wantPassthrough || got != wantRereads*c.obj.Size {
				t.Errorf("%s: passthrough %t, and %d bytes verified for a file of %d", when, passes, got, c.obj.Size)
			}
		}
		for i := range 10 {
			failChecksum(t, d, fmt.Sprint(i))
			check(fmt.Sprint("after failure ", i), i == 0, 1)
			time.Sleep(10 * time.Minute)
		}
		time.Sleep(50 * time.Minute)
		check("after a quiet hour", true, 2)
	})
}
