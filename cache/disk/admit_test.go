package disk

import (
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/meter"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	day         = 24 * time.Hour
	ownerBlocks = 256
)

// An owner is a directory with the default protection, in virtual time. Files below "idle", "reserved" and "pinned"
// have those classes, and the others are mounted.
type owner struct {
	*testing.T
	d      *Dir
	policy *testPolicy
	staged *budget.Files
	rng    *rand.Rand
}

func withOwner(t *testing.T, test func(*owner)) {
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	synctest.Test(t, func(t *testing.T) {
		o := &owner{T: t, rng: rand.New(rand.NewPCG(seed, 0))}
		o.policy = &testPolicy{classes: map[string]evict.Class{"idle": evict.Idle, "reserved": evict.Reserved, "pinned": evict.Pinned}}
		cfg := testConfig(memoryDir(t))
		cfg.SizeBytes, cfg.Policy, cfg.ProtectFor = ownerBlocks*testBlock, o.policy, day
		o.open(cfg)
		test(o)
	})
}

func (o *owner) open(cfg Config) {
	cfg.History = evict.NewHistory(1<<20, cfg.ProtectFor)
	o.d = openDir(o, cfg)
	b := budget.New()
	o.d.SetBudget(b)
	o.staged = b.Open(budget.Admin).Files()
}

func (o *owner) restart() {
	if err := o.d.Close(); err != nil {
		o.Fatal(err)
	}
	o.open(o.d.cfg)
}

// ownedFiles returns files of the given number of blocks that add up to a multiple of an owner's size.
func ownedFiles(dir string, multiple float64, blocks int) (files []content) {
	for i := range int(multiple * ownerBlocks / float64(blocks)) {
		files = append(files, newContent(fmt.Sprint(dir, "/own", i), blocks*testBlock))
	}
	return files
}

// receive stores the blocks of c that are missing, and returns their number. It calls between after each.
func (o *owner) receive(c content, a evict.Arrival, between func()) (missing int) {
	f := c.acquire(o, o.d)
	for block := range f.Blocks() {
		if !f.Has(block) {
			missing++
			_ = f.Store([]chunk.Block{c.block(small, block)}, a, false) // it may not fit
			between()
		}
	}
	if a.Cause == evict.Read {
		f.MarkRead(missing == 0)
	}
	f.Release()
	o.d.reclaimer.work(o.Context())
	time.Sleep(20 * time.Millisecond)
	return missing
}

// epoch reads files in random order over the given time, and returns the share that was downloaded.
func (o *owner) epoch(files []content, length time.Duration) float64 {
	missing := 0
	for _, i := range o.rng.Perm(len(files)) {
		missing += o.receive(files[i], evict.Arrival{}, noop)
		time.Sleep(length / time.Duration(len(files)))
	}
	return float64(missing*testBlock) / float64(len(files)*len(files[0].data))
}

// wantCached checks the share of the files that is cached. Like a scan, it opens each of them.
func (o *owner) wantCached(files []content, least, most float64) {
	o.Helper()
	cached := 0
	for _, c := range files {
		if c.isCached(o.d) {
			cached++
		}
	}
	if share := float64(cached) / float64(len(files)); share < least || share > most {
		o.Errorf("%s: %.2f of the dataset is cached, want %v to %v", files[0].obj.Key, share, least, most)
	}
}

// A chargedFile is a staged file whose charge ends.
type chargedFile struct {
	stagedFile
	released *atomic.Bool
}

func (c chargedFile) IsCharged() bool { return !c.released.Load() }

// save stages and links a file as a writable mount does.
func (o *owner) save(c content) {
	if err := o.staged.Charge(o.Context(), c.obj.Size, 1); err != nil {
		o.Fatal(err)
	}
	src := chargedFile{stage(o.T, o.d.Path(), c.data), new(atomic.Bool)}
	f := c.acquire(o, o.d)
	if err := f.Link(src); err != nil {
		o.Error(err)
	}
	f.Release()
	o.d.reclaimer.work(o.Context())
	os.Remove(src.path)
	src.released.Store(true)
	o.staged.Release(c.obj.Size, 1)
	time.Sleep(time.Minute)
}

func TestExpiredDataGoesBeforeNewerIdleData(t *testing.T) {
	withOwner(t, func(o *owner) {
		reserved, old := ownedFiles("reserved", 0.1, 4), ownedFiles("old", 0.6, 4)
		idle, next := ownedFiles("idle", 0.1, 4), ownedFiles("new", 0.5, 4)
		o.epoch(reserved, 0)
		o.epoch(old, 0)
		time.Sleep(day)
		o.epoch(idle, 0)
		o.wantCached(old, 1, 1) // renews nothing
		o.restart()
		o.epoch(next, 0)
		for _, files := range [][]content{reserved, idle, next} {
			o.wantCached(files, 1, 1)
		}
	})
}

func TestThirdDownloadReplacesUnreadData(t *testing.T) {
	withOwner(t, func(o *owner) {
		busy, old, next := ownedFiles("busy", 0.3, 4), ownedFiles("old", 0.8, 4), ownedFiles("new", 0.5, 2+o.rng.IntN(7))
		o.epoch(busy, 0)
		o.epoch(old, 0)
		for range 3 {
			o.wantCached(next, 0, 0.05)
			o.epoch(next, 0)
			o.epoch(busy, 0)
		}
		o.wantCached(next, 0.85, 1)
		o.wantCached(busy, 1, 1)
	})
}

// Once a job has read its dataset, it evicts nothing. That holds only for epochs of up to twice the protection, because
// the history must forget a dataset that returns after a week.
func TestJobNeverEvictsItsOwnData(t *testing.T) {
	for _, length := range []time.Duration{time.Minute, 2*day - time.Minute} {
		withOwner(t, func(o *owner) {
			files := ownedFiles("d", 1.25+o.rng.Float64(), 6+o.rng.IntN(7))
			o.epoch(files, length)
			var kept []content
			for _, c := range files {
				if c.isCached(o.d) {
					kept = append(kept, c)
				}
			}
			for range 3 {
				o.epoch(files, length)
				o.wantCached(kept, 1, 1)
			}
		})
	}
}

func TestReturningDatasetCostsOneCopy(t *testing.T) {
	withOwner(t, func(o *owner) {
		first, second := ownedFiles("a", 0.6, 2+o.rng.IntN(7)), ownedFiles("b", 1, 4)
		o.epoch(first, 0)
		time.Sleep(2 * day)
		o.epoch(second, 0)
		o.wantCached(first, 0, 0)
		time.Sleep(3 * day)
		warmed := ownedFiles("idle", 0.2, 4)
		o.epoch(warmed, 0)
		o.epoch(first, 0)
		o.wantCached(first, 1, 1)
		o.wantCached(warmed, 1, 1)
	})
}

func TestRepeatsReplaceAnExpiredSave(t *testing.T) {
	for _, blocks := range []int{4, 56} {
		withOwner(t, func(o *owner) {
			saved, files := ownedFiles("step", 0.23, blocks), ownedFiles("d", 0.85, 4)
			for _, c := range saved {
				o.save(c)
			}
			for range 5 {
				o.epoch(files, day/6)
			}
			o.wantCached(saved, 1, 1)
			for range 4 {
				o.epoch(files, day/6)
			}
			o.wantCached(files, 1, 1)
		})
	}
}

func TestStreamGainsNothingFromRepeats(t *testing.T) {
	withOwner(t, func(o *owner) {
		old, stream := ownedFiles("old", 1, 16), ownedFiles("stream", 2.5, 8)
		o.epoch(old, 0)
		for range 3 {
			o.receive(newContent("new/own", 24*testBlock), evict.Arrival{}, func() {
				o.receive(stream[0], evict.Arrival{}, noop)
				stream = stream[1:]
			})
			o.epoch(ownedFiles(fmt.Sprint("flush", len(stream)), 0.05, 2), 0)
		}
		o.wantCached(old, 0.8, 0.9) // one or two of the 15 that fit
	})
}

// Three readers that follow each other through a stream make every block a repeat.
func TestRepeatsThatAreNotReadAgainReplaceEachOther(t *testing.T) {
	withOwner(t, func(o *owner) {
		old := ownedFiles("old", 1, 4)
		o.epoch(old, 0)
		for i := range 10 {
			part := ownedFiles(fmt.Sprint("part", i), 0.1, 4)
			for range 3 {
				o.epoch(part, 0)
			}
		}
		o.wantCached(old, 0.7, 0.92)
	})
}

func TestSmallRepeatSparesALargeObject(t *testing.T) {
	withOwner(t, func(o *owner) {
		large, busy := ownedFiles("large", 0.8, 200), ownedFiles("pinned", 0.3, 1)
		o.epoch(large, 0)
		f := large[0].acquire(o, o.d) // keeps the pin from evicting it
		o.epoch(busy, 0)
		f.Release()
		for i := range 4 {
			o.receive(newContent("new/own", testBlock), evict.Arrival{}, noop)
			o.epoch(ownedFiles(fmt.Sprint("flush", i), 0.05, 1), 0)
		}
		o.wantCached(large, 1, 1)
	})
}

func TestUnreadSavesStayWithinTheirShare(t *testing.T) {
	shorttest.Skip(t)
	for _, tt := range []struct {
		blocks int
		local  bool
	}{{40, true}, {4, true}, {4, false}} {
		withOwner(t, func(o *owner) {
			files := ownedFiles("d", 0.5, 4)
			o.epoch(ownedFiles("old", 0.45, 4), 0)
			o.epoch(files, 0)
			var newest []content
			for step := range 8 {
				newest = ownedFiles(fmt.Sprint("step", step), 1.0/6, tt.blocks)
				for _, c := range newest {
					if tt.local {
						o.save(c)
					} else {
						o.receive(c, evict.Arrival{Cause: evict.Save}, noop)
					}
				}
				o.restart()
			}
			o.wantCached(files, 1, 1)
			repeated := ownedFiles("new", 1, 8)
			for range 3 {
				o.epoch(repeated, 0)
			}
			o.wantCached(newest, 1, 1)
		})
	}
}

func TestMoveKeepsTheLastRead(t *testing.T) {
	withOwner(t, func(o *owner) {
		longAgo := time.Now().UnixNano()
		time.Sleep(2 * day)
		o.epoch(ownedFiles("idle", 1.1, 4), 0)
		evicted := o.d.stats.EvictedObjects.Load()
		for _, c := range ownedFiles("expired", 0.3, 4) {
			o.receive(c, evict.Arrival{Cause: evict.Move, LastRead: longAgo}, noop)
		}
		if n := o.d.stats.EvictedObjects.Load() - evicted; n > 0 || o.d.stats.RefusedBytes.Load() > 0 {
			o.Errorf("expired data has evicted %d newer objects, or counts as refused", n)
		}
		inUse, lastRead := ownedFiles("d", 0.5, 4), time.Now().Add(-time.Hour).UnixNano()
		for _, c := range inUse {
			o.receive(c, evict.Arrival{Cause: evict.Move, LastRead: lastRead}, noop)
		}
		o.wantCached(inUse, 1, 1)
		if got := lastUse(o, o.d, inUse[0].id); got != lastRead {
			o.Errorf("last read %v, want %v", time.Unix(0, got), time.Unix(0, lastRead))
		}
	})
}

func TestReassignedDataKeepsItsClassUntilHandedOver(t *testing.T) {
	withOwner(t, func(o *owner) {
		pinned := ownedFiles("pinned", 0.4, 4)
		o.epoch(pinned, 0)
		o.policy.moved, o.policy.handingOver = "pinned", true
		o.epoch(pinned, 0)
		o.epoch(ownedFiles("idle", 1, 4), 0)
		o.wantCached(pinned, 1, 1)
		o.policy.handingOver = false
		o.d.PolicyChanged()
		o.epoch(ownedFiles("d", 0.5, 4), 0)
		o.wantCached(pinned, 0, 0)
	})
}

func TestStallLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var limit stallLimit
		stalled := 0
		for range 3600 {
			start, stalls := time.Now(), !limit.exceeded()
			time.Sleep(time.Second)
			if stalls {
				limit.add(start)
				limit.add(start) // a concurrent writer
				stalled++
			}
		}
		if stalled < 360 || stalled > 370 {
			t.Errorf("downloads waited for %d s of an hour", stalled)
		}
	})
}

func TestWaitForEvictionIsNotWriteTime(t *testing.T) {
	withOwner(t, func(o *owner) {
		o.epoch(ownedFiles("old", 1.2, 4), time.Hour)
		time.Sleep(2 * day)
		var writes meter.Meter
		o.d.SetWriteMeter(&writes)
		o.d.reclaimer.turn <- struct{}{} // a search for victims is under way
		time.AfterFunc(time.Second, func() { <-o.d.reclaimer.turn })
		start := time.Now()
		var waited, busy time.Duration
		writes.Begin()
		o.receive(newContent("new/own", 16*testBlock), evict.Arrival{}, func() {
			waited = time.Since(start)
			busy = writes.Read().Busy
		})
		if waited < time.Second || busy > 0 {
			o.Errorf("the writes took %v, of which %v counted", waited, busy)
		}
	})
}

func TestPinnedSavesLeaveTheShareToOthers(t *testing.T) {
	withOwner(t, func(o *owner) {
		o.epoch(ownedFiles("old", 1, 4), 0)
		saved := ownedFiles("step", 0.1, 4)
		for _, c := range append(ownedFiles("pinned", 0.3, 4), saved...) {
			o.receive(c, evict.Arrival{Cause: evict.Save}, noop)
		}
		o.wantCached(saved, 1, 1)
	})
}

func TestUseOfAnOpenFileIsSaved(t *testing.T) {
	withOwner(t, func(o *owner) {
		c := newContent("d/own", testBlock)
		f := c.acquire(o, o.d)
		defer f.Release()
		c.putAll(o, f)
		start(o, o.d)
		time.Sleep(day/usesSavedPerProtection + time.Minute)
		if _, saved := o.d.store.usedBy(c.id); saved != f.LastRead() {
			o.Errorf("a crash would leave the time %v", time.Unix(0, saved))
		}
	})
}

// A rename copies a saved file, whose new name may belong to another node.
func TestSavedCopyMayExceedTheRelayReserve(t *testing.T) {
	withOwner(t, func(o *owner) {
		o.epoch(ownedFiles("old", 1.1, 4), 0)
		c := newContent("step/copy", 32*testBlock)
		f := c.acquire(o, o.d)
		defer f.Release()
		o.receive(c, evict.Arrival{Cause: evict.Save}, noop)
		if !f.Complete() {
			o.Errorf("%d of 32 blocks await their owner", f.PresentBlocks())
		}
	})
}

// A warm-up's last write asks for a round of eviction. If its reservation ends during that round, the warmed data is all
// that the round could evict.
func TestWarmedDataOutlastsTheEvictionForIt(t *testing.T) {
	withOwner(t, func(o *owner) {
		for _, c := range ownedFiles("mounted", 1.2, 4) {
			o.receive(c, evict.Arrival{}, noop)
		}
		warmed := ownedFiles("reserved", 0.25, 4)
		forced := evict.Arrival{Cause: evict.ForcedWarmUp}
		for _, c := range warmed[1:] {
			o.receive(c, forced, noop)
		}
		time.Sleep(time.Minute) // so that the next round may search
		last := warmed[0].acquire(o, o.d)
		for block := range last.Blocks() {
			if err := last.Store([]chunk.Block{warmed[0].block(small, block)}, forced, false); err != nil {
				o.Fatal(err)
			}
		}
		last.Release()
		endReservation := sync.OnceFunc(func() {
			o.policy.set("reserved", evict.Idle)
			o.d.PolicyChanged()
		})
		o.d.cfg.Policy = watchedPolicy{o.policy, func(chunk.ObjectID) { endReservation() }}
		o.d.reclaimer.victimsCurrent.Store(false)
		o.d.reclaimer.work(o.Context())
		o.wantCached(warmed, 1, 1)
	})
}
