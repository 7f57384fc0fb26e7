package disk

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Scrub drops a corrupt block from a passthrough file without changing the eviction order.
func TestScrub(t *testing.T) {
	d := openDir(t, testConfig(t.TempDir()))
	good, bad := newContent("good", 5*testBlock+100), newContent("bad", 3*testBlock+5)
	good.store(t, d)
	bad.store(t, d)
	f := bad.acquire(t, d)
	defer f.Release()
	if _, ok := f.Backing(); !ok {
		t.Fatal("not eligible for passthrough")
	}
	flipByte(t, d.store.dataPath(bad.id), testBlock+7)
	used := lastUse(t, d, good.id)

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { d.Scrub(ctx, 1<<30) })
	eventually(t, "a round ends", func() bool { return d.stats.ScrubRounds.Load() == 1 })
	cancel()
	running.Wait()
	if n := d.stats.ScrubbedBytes.Load(); n != int64(len(good.data)+len(bad.data)) {
		t.Errorf("%d bytes scrubbed of %d", n, len(good.data)+len(bad.data))
	}
	if n := d.stats.ScrubDamaged.Load(); n != 1 || f.Has(1) || f.PresentBlocks() != 3 {
		t.Errorf("%d blocks found damaged, %d left", n, f.PresentBlocks())
	}
	if _, ok := f.Backing(); ok {
		t.Error("still eligible for passthrough")
	}
	if again := lastUse(t, d, good.id); again != used {
		t.Error("scrubbing changed the access time")
	}
	if err := f.Put(bad.block(small, 1)); err != nil {
		t.Error(err)
	}
	bad.check(t, f)
	checkAccounting(t, d)
}

// Scrub obeys its rate and pauses while the disk is busy.
func TestScrubRate(t *testing.T) {
	d := openDir(t, testConfig(t.TempDir()))
	c := newContent("k", 8*testBlock)
	c.store(t, d)
	s := scrubber{d: d, rate: 16 * testBlock}
	began := time.Now()
	if err := s.round(t.Context()); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(began); took < 400*time.Millisecond {
		t.Errorf("8 blocks at 16 a second took %v", took)
	}
	d.stats.ReadBytes.Add(scrubBusyBytes + 1)
	s.checkedAt, s.due = time.Time{}, time.Time{}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if s.throttle(ctx) || d.stats.ScrubPauses.Load() != 1 {
		t.Errorf("did not pause: %d pauses", d.stats.ScrubPauses.Load())
	}
}

func TestScrubRateLimitsSmallFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := openDir(t, testConfig(memoryDir(t)))
		for i := range 40 {
			newContent(fmt.Sprint(i), 10).store(t, d)
		}
		s := scrubber{d: d, rate: testBlock}
		began := time.Now()
		if err := s.round(t.Context()); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took < 9*time.Second {
			t.Errorf("40 files at one block per second took %v", took)
		}
	})
}
