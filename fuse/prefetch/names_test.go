package prefetch_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestShardsOfAModelAreNotCheckpoints(t *testing.T) {
	for _, format := range []string{
		"m/model-%05d-of-00009.bin", "m/diffusion_pytorch_model-%05d-of-00009.bin",
		"m/pytorch_model-%05d-of-00009.bin", "m/model-%05d-of-00009.safetensors",
	} {
		name := numbered(format)
		if got := prefetch.FollowingShards(name(0), 1); !slices.Equal(got, []string{name(1)}) {
			t.Errorf("%s is followed by %q", name(0), got)
		}
		var s prefetch.Sequence
		s.Opened(name(0), 1, 1)
		s.Opened(name(1), 1, 1)
		if got := s.Opened(name(2), 1, 1); !slices.Contains(got, name(3)) {
			t.Errorf("predicted %q after %s", got, name(2))
		}
	}
}

// afterConfig returns a workload that reads a model's configuration, and then the same ranges of each shard.
func afterConfig(r *rand.Rand, shards int, size int64, ranges [][2]int64) *workload {
	l := newWorkload(r, 1)
	l.sizes["m/config.json"] = kib
	l.deal([]string{"m/config.json"})
	for i := range shards {
		key := fmt.Sprintf("m/model-%05d-of-%05d.safetensors", i+1, shards)
		l.sizes[key] = size
		l.workers[0] = append(l.workers[0], visit{key, ranges})
	}
	return l
}

func TestRankReceivesItsSlicesAfterTheConfig(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		net, slice, ranks := generateNetwork(r), between(r, 4*mib, 8*mib), pick[int64](r, 4, 8)
		net.owner = false
		size, ranges := 4*ranks*slice, [][2]int64{{0, 64 * kib}}
		for off := slice; off < size; off += ranks * slice {
			ranges = append(ranges, [2]int64{off, slice})
		}
		w, _ := afterConfig(r, 3, size, ranges).run(t, net, prefetch.Auto, nil)
		if ratio := float64(w.local.bytes(nil)) / float64(w.neededBytes()); ratio > 1.5 {
			t.Errorf("seed %d: received %.2f times the blocks needed", seed, ratio)
		}
	})
}

func TestOwnersLoadAModelOnceARankIsPastTheHeader(t *testing.T) {
	const shards, size = 2, 128 * mib
	net := network{latency: 30 * time.Millisecond, stream: 80e6, link: 1e9}
	r := rand.New(rand.NewPCG(*firstSeed, 3))
	for off, want := range map[int64]int64{0: shards * block, size / 2: shards * size} {
		w, _ := afterConfig(r, shards, size, [][2]int64{{off, kib}}).run(t, net, prefetch.Auto, nil)
		if got := w.owner.bytes(nil) - kib; got != want {
			t.Errorf("reads at %d: the owner fetched %d bytes of weights, want %d", off, got, want)
		}
	}
}

func TestOwnersStayOneShardAheadOfARank(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		size, read := between(r, 16*mib, 64*mib), between(r, 1, 6)
		l := afterConfig(r, 9, size, [][2]int64{{0, kib}, {size / 2, kib}})
		l.compute = 1e3 // so that only the first shard has waits
		l.workers[0] = l.workers[0][:1+read]
		w, _ := l.run(t, generateNetwork(r), prefetch.Auto, nil)
		if got := w.owner.bytes(nil) / size; got != read+1 {
			t.Errorf("seed %d: the owner fetched %d shards after %d were read", seed, got, read)
		}
	})
}

// Several workers that wait in different files at once are evidence enough.
func TestWorkersDownloadSmallTreeAtOnce(t *testing.T) {
	const maxRoundTrips = 5 // one wait, the listing and the download
	generate(func(seed uint64, r *rand.Rand) {
		l, net := newWorkload(r, pick(r, 4, 8, 16)), generateNetwork(r)
		l.compute = 5e9
		net.latency = 100 * time.Millisecond
		net.link = 2e9
		l.deal(shuffled(r, l.add(r, 200, 20*kib, numbered("%d.jpg"))))
		_, took := l.run(t, net, prefetch.Auto, nil)
		if got := took / net.latency.Seconds(); got > maxRoundTrips {
			t.Errorf("seed %d: took %.1f round trips", seed, got)
		}
	})
}

func TestSamplesMayBeNamedLikeCheckpoints(t *testing.T) {
	for _, format := range []string{"episodes/step_%04d.npz", "meshes/model_%d.obj"} {
		r := rand.New(rand.NewPCG(*firstSeed, 4))
		l, net := newWorkload(r, 1), generateNetwork(r)
		l.deal(shuffled(r, l.add(r, 1000, 200*kib, numbered(format))))
		_, took := l.run(t, net, prefetch.Auto, nil)
		if ratio := took / l.alternative(t, net); ratio > 2 {
			t.Errorf("%s, seed %d: took %.2f of the alternative", format, *firstSeed, ratio)
		}
	}
}

// A failingBucket fails its first listings.
type failingBucket struct {
	*world
	failures int64
	calls    atomic.Int64
}

func (b *failingBucket) List(ctx context.Context, prefix, token string) ([]chunk.Object, string, error) {
	if b.calls.Add(1) <= b.failures {
		return nil, "", errors.New("listing failed")
	}
	return b.world.List(ctx, prefix, token)
}

func TestFailedListingIsRetriedRarely(t *testing.T) {
	net := network{latency: 100 * time.Millisecond, stream: 80e6, link: 1e9, owner: true}
	r := rand.New(rand.NewPCG(*firstSeed, 5))
	l := newWorkload(r, 1)
	l.deal(shuffled(r, l.add(r, 1000, 100*kib, numbered("%d.jpg"))))
	flaky, denied := &failingBucket{failures: 1}, &failingBucket{failures: 1000}
	var took []float64
	for _, b := range []*failingBucket{flaky, denied} {
		_, seconds := l.run(t, net, prefetch.Auto, func(w *world) {
			b.world = w
			w.group.Bucket = b
		})
		took = append(took, seconds)
	}
	if took[0] > took[1]/2 || denied.calls.Load() > 4 {
		t.Errorf("took %.0f s after one failure, and %.0f s with %d", took[0], took[1], denied.calls.Load())
	}
}

// A walk loses a bounded number of round trips, whatever its directories are called.
func TestWalkWaitsForFewFiles(t *testing.T) {
	const maxRoundTrips = 40
	generate(func(seed uint64, r *rand.Rand) {
		for _, format := range []string{"%02d/%d/%d/%02d.flac", "a%02d/b%d/c%d/%02d.flac"} {
			l, net, files := newWorkload(r, 1), generateNetwork(r), int(between(r, 2, 40))
			l.compute = 5e9
			l.deal(l.add(r, 8*3*3*files, 20*kib, func(i int) string {
				return fmt.Sprintf(format, i/files/9, i/files/3%3, i/files%3, i%files)
			}))
			_, took := l.run(t, net, prefetch.Auto, nil)
			if lost := (took - l.alternative(t, net)) / net.latency.Seconds(); lost > maxRoundTrips {
				t.Errorf("%s, seed %d: lost %.0f round trips with %d files per directory", format, seed, lost, files)
			}
		}
	})
}

// A rank that reads a third of each directory still recognizes the walk after the first one.
func TestSharedWalkWaitsForFewFiles(t *testing.T) {
	const maxRoundTrips = 8 // three files, then a file, a listing and a download at each of two levels
	generate(func(seed uint64, r *rand.Rand) {
		l, net, files := newWorkload(r, 1), generateNetwork(r), 8+r.IntN(2)
		l.compute = 5e9
		keys := l.add(r, 6*6*files, 20*kib, func(i int) string {
			return fmt.Sprintf("%d/%d/%c.flac", i/files/6, i/files%6, 'a'+i%files)
		})
		var share []string
		for i := 0; i < len(keys); i += 3 {
			share = append(share, keys[i])
		}
		_, took := l.deal(share).run(t, net, prefetch.Auto, nil)
		if lost := (took - l.alternative(t, net)) / net.latency.Seconds(); lost > maxRoundTrips {
			t.Errorf("seed %d: lost %.0f round trips with %d files per directory", seed, lost, files)
		}
	})
}

func TestSmallFilesOfCheckpointsAreNotSamples(t *testing.T) {
	for _, format := range []string{"run/%d/%c.json", "run/v%d/%c.json"} {
		generate(func(seed uint64, r *rand.Rand) {
			l, files := newWorkload(r, 1), int(between(r, 2, 7))
			keys := l.add(r, 10*files, 10*kib, func(i int) string { return fmt.Sprintf(format, i/files*100, 'a'+i%files) })
			read := keys[:3*files]
			w, _ := l.deal(read).run(t, generateNetwork(r), prefetch.Auto, nil)
			if n := w.owner.bytes(func(key string) bool { return !slices.Contains(read, key) }); n > 0 {
				t.Errorf("%s, seed %d: fetched %d bytes of other checkpoints", format, seed, n)
			}
		})
	}
}

// After one file was read in full, the next one is requested at once, although its name is unrelated.
func TestUnnumberedFilesStartAtFullSpeed(t *testing.T) {
	const files = 20
	generate(func(seed uint64, r *rand.Rand) {
		l, net := newWorkload(r, 1), generateNetwork(r)
		l.compute = 5e9
		l.step = 128 * kib
		l.deal(l.add(r, files, 4*mib, func(i int) string { return fmt.Sprintf("text/%c.jsonl", 'a'+i) }))
		_, took := l.run(t, net, prefetch.Auto, func(w *world) { w.group.Bucket = nil })
		oneRequest := net.latency.Seconds() + float64(4*mib)/net.stream
		if ratio := took / (files * oneRequest); ratio > 1.25 {
			t.Errorf("seed %d: each file took as long as %.2f requests", seed, ratio)
		}
	})
}
