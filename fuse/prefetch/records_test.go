package prefetch_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func withoutListing(w *world) { w.group.Bucket = nil }

func TestOnlySparseRecordsAreReadExactly(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		l, net := newWorkload(r, pick(r, 1, 4, 16)), generateNetwork(r)
		files := between(r, 8, 5000)
		keys := l.add(r, int(files), 400*gib/files, inAnyLayout(r, pick(r, ".lance", ".h5", ".tar")))
		l.sample(r, keys, between(r, 20*kib, 110*kib), 4000)
		w, _ := l.beyondCache(float64(between(r, 6, 100))).run(t, net, prefetch.Auto, nil)
		if got, want := w.owner.bytes(nil), w.readBytes.Load(); got > want*12/10 {
			t.Errorf("seed %d: fetched %d MiB for %d", seed, got/mib, want/mib)
		}
		w, _ = l.beyondCache(1.1+2*r.Float64()).run(t, net, prefetch.Auto, nil)
		if got, want := w.owner.bytes(nil), w.neededBytes(); got < want || got > want*12/10 {
			t.Errorf("seed %d: fetched %d MiB for blocks of %d, although the dataset nearly fits", seed, got/mib, want/mib)
		}
	})
}

// A mount remembers fewer files than this dataset has. Meeting them again must not make the dataset seem larger.
func TestUnlistedDatasetIsCountedOnce(t *testing.T) {
	r := rand.New(rand.NewPCG(*firstSeed, 7))
	l := newWorkload(r, 8)
	l.sample(r, l.add(r, 8000, 64*mib, numbered("%d.h5")), kib, 25_000)
	w, _ := l.beyondCache(3).run(t, generateNetwork(r), prefetch.Auto, withoutListing)
	for b := range w.needed {
		if w.owner.arrival(b.key, b.index) == nil {
			t.Fatalf("seed %d: %v was read and not cached", *firstSeed, b)
		}
	}
}

func TestShuffledShardsAreFetchedInChunks(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		l, atOnce, size := newWorkload(r, pick(r, 1, 2)), pick(r, 1, 2, 3), between(r, 16*mib, 64*mib)
		keys := shuffled(r, l.add(r, pick(r, 24, 1000), size, inDirectories(r, ".mds")))
		l.capacity = 12 * size
		l.shuffleWithin(r, keys[:24], atOnce, between(r, 60*kib, 200*kib))
		w, _ := l.run(t, generateNetwork(r), prefetch.Auto, func(w *world) { w.passthrough = seed%2 == 0 })
		chunks := w.neededBytes() / (chunkBlocks * block)
		if got := w.owner.bytes(nil); w.owner.requests > 4*chunks || got > w.neededBytes()*11/10 {
			t.Errorf("seed %d: %d requests and %d MiB for %d chunks", seed, w.owner.requests, got/mib, chunks)
		}
	})
}

// withEviction makes the reader's node retain roomBytes, and hold transientBytes of later data.
func withEviction(roomBytes, transientBytes int64) func(*world) {
	return func(w *world) {
		w.local.roomBlocks = int(roomBytes / block)
		w.local.transientBlocks = int(transientBytes / block)
	}
}

func TestShuffledShardsAreFetchedOnceThroughAFullCache(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		for _, ratio := range []float64{1.5, 3, 10} {
			workers, atOnce, size := pick(r, 1, 2, 4), pick(r, 1, 2, 4), between(r, 16*mib, 40*mib)
			l, net := newWorkload(r, workers), generateNetwork(r)
			keys := shuffled(r, l.add(r, 24, size, numbered("%d.mds")))
			l.shuffleWithin(r, keys, atOnce, between(r, 80*kib, 200*kib)).beyondCache(ratio)
			transient := between(r, 16*mib, 160*mib)
			w, _ := l.run(t, net, prefetch.Auto, withEviction(l.capacity, transient))
			if got := w.local.bytes(nil); got > l.bytes()*12/10 {
				t.Errorf("seed %d: fetched %d MiB of %d, with %d shards open and room for %d and %d MiB",
					seed, got/mib, l.bytes()/mib, workers*atOnce, l.capacity/mib, transient/mib)
			}
		}
	})
}

func TestShardsThatFitAFullCacheAreFetchedInChunks(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		workers, atOnce, size := pick(r, 1, 2), pick(r, 1, 2), between(r, 16*mib, 64*mib)
		l, net := newWorkload(r, workers), generateNetwork(r)
		keys := shuffled(r, l.add(r, 24, size, numbered("%d.mds")))
		l.shuffleWithin(r, keys, atOnce, between(r, 60*kib, 200*kib)).beyondCache(3)
		w, _ := l.run(t, net, prefetch.Auto, withEviction(0, 2*int64(workers*atOnce)*size))
		chunks := l.bytes() / (chunkBlocks * block)
		if got := w.local.bytes(nil); w.local.requests > 4*chunks || got > l.bytes()*11/10 {
			t.Errorf("seed %d: %d requests and %d MiB for %d chunks", seed, w.local.requests, got/mib, chunks)
		}
	})
}

// Chunks that are evicted before they are read must count as waste, although their files are read in full.
func TestMissesAreNoUseOfAChunk(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		l, net := newWorkload(r, 1), generateNetwork(r)
		keys := shuffled(r, l.add(r, 32, 32*mib, numbered("%d.mds")))
		l.shuffleWithin(r, keys, 2, block).beyondCache(12)
		w, _ := l.run(t, net, prefetch.Auto, func(w *world) {
			withEviction(0, chunkBlocks*block)(w)
			w.hidesEviction = true
		})
		if got := w.local.bytes(nil); got > l.bytes()*14/10 {
			t.Errorf("seed %d: fetched %d MiB of %d", seed, got/mib, l.bytes()/mib)
		}
	})
}

// A reader that takes a burst of records from each file looks at first like one that consumes the file.
func TestUnusedChunksAreBounded(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		l := newWorkload(r, 1)
		l.capacity = between(r, 200*mib, 400*mib)
		keys := l.add(r, 100, 100*mib, numbered("%d.h5"))
		l.visitAll(keys, func(size int64) [][2]int64 { return randomRanges(r, size, 4*kib, 30) })
		w, _ := l.run(t, generateNetwork(r), prefetch.Auto, nil)
		if got := w.owner.bytes(nil); got > w.neededBytes()+2*l.capacity {
			t.Errorf("seed %d: fetched %d MiB for blocks of %d", seed, got/mib, w.neededBytes()/mib)
		}
	})
}

// The waste of one job must not deny chunks to all later jobs on the mount.
func TestChunksResumeAfterWaste(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		const shards, size = 24, 32 * mib
		l, net := newWorkload(r, 1), generateNetwork(r)
		l.capacity = between(r, 200*mib, 400*mib)
		keys := shuffled(r, l.add(r, 100, size, numbered("%d.mds")))
		l.shuffleWithin(r, keys[shards:][:30], 1, 128*kib)
		opens := make(map[string]int)
		l.workers[0] = slices.DeleteFunc(l.workers[0], func(v visit) bool {
			opens[v.key]++
			return opens[v.key] > 40
		})
		withPassthrough := func(w *world) { w.passthrough = true }
		first, _ := l.run(t, net, prefetch.Auto, withPassthrough)
		if got := first.owner.bytes(nil); got > first.neededBytes()+l.capacity*3/2 {
			t.Errorf("seed %d: fetched %d MiB for blocks of %d", seed, got/mib, first.neededBytes()/mib)
		}
		both, _ := l.shuffleWithin(r, keys[:shards], 2, 128*kib).run(t, net, prefetch.Auto, withPassthrough)
		const chunks = shards * size / (chunkBlocks * block)
		if got := both.owner.requests - first.owner.requests; got > 16*chunks { // blocks take about 35
			t.Errorf("seed %d: the second job took %d requests for %d chunks", seed, got, chunks)
		}
	})
}

func TestSnapshotIsDownloadedInProportionToUse(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		files, directories := int(between(r, 2000, 10_000)), pick(r, 1, 20, 200)
		for percent, whole := range map[int]bool{2: false, 10: true} {
			l := newWorkload(r, pick(r, 1, 4))
			keys := l.add(r, files, 10*kib, func(i int) string { return fmt.Sprintf("d%d/%d.jpg", i%directories, i) })
			l.deal(shuffled(r, keys)[:files*percent/100])
			w, _ := l.run(t, generateNetwork(r), prefetch.Auto, func(w *world) { w.group.Snapshot = true })
			if got := int(w.owner.requests); (whole && got < files*8/10) || (!whole && got != files*percent/100) {
				t.Errorf("seed %d: %d requests for %d%% of %d files in %d directories", seed, got, percent, files, directories)
			}
		}
	})
}

// A denyingBucket lists its objects, but its origin refuses to send them ahead of the readers.
type denyingBucket struct {
	*world
	requests atomic.Int64
}

func (b *denyingBucket) FetchAhead(_ context.Context, _ chunk.Object, check bool) (bool, error) {
	b.requests.Add(1)
	time.Sleep(b.owner.latency)
	if check {
		return false, objstore.ErrPermission
	}
	return false, nil
}

func TestDeniedDownloadStops(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		l, bucket := newWorkload(r, 1), new(denyingBucket)
		l.deal(shuffled(r, l.add(r, 5000, 10*kib, numbered("%d.jpg")))[:200])
		l.run(t, generateNetwork(r), prefetch.Auto, func(w *world) {
			bucket.world = w
			w.group.Bucket = bucket
		})
		if got := bucket.requests.Load(); got == 0 || got > 300 {
			t.Errorf("seed %d: %d denied requests, want 1 to 300", seed, got)
		}
	})
}
