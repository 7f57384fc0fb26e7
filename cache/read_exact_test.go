package cache

import (
	"bytes"
	"context"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// readsExactly reports whether ReadExact serves a range, and checks the bytes if so.
func readsExactly(t *testing.T, f *File, data []byte, off, n int64) bool {
	return f.ReadExact(t.Context(), off, n, func(parts [][]byte) {
		if !bytes.Equal(bytes.Join(parts, nil), data[off:off+n]) {
			t.Errorf("wrong data in %d bytes at %d", n, off)
		}
	})
}

func TestExactReadsAreCountedAndNotStored(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	r := newFixture(t, 64, nil)
	defer r.shutdown(t)
	obj, data := r.put("k", 3*chunkBytes)
	f := r.open(t, obj)
	defer f.Close()
	var fetched, requests atomic.Int64
	f.CountOriginTraffic(&fetched, nil, &requests)
	var want int64
	for range 100 {
		n := 1 + rng.Int64N(maxExactBlocks*block)
		readsExactly(t, f, data, rng.Int64N(obj.Size-n), n)
		want += n
	}
	if r.origin.Bytes() != want || fetched.Load() != want || requests.Load() != 100 || f.CachedBytes() > 0 {
		t.Errorf("read %d bytes: the origin sent %d, %d were counted in %d requests, and %d stored",
			want, r.origin.Bytes(), fetched.Load(), requests.Load(), f.CachedBytes())
	}
}

func TestExactReadYieldsToTheNormalPath(t *testing.T) {
	for name, prepare := range map[string]func(*fixture, *File){
		"cached":      func(_ *fixture, f *File) { f.LoadChunk(context.Background(), 3*block) },
		"overwritten": func(r *fixture, _ *File) { r.put("k", 2*chunkBytes) },
		"hung origin": func(r *fixture, _ *File) { r.origin.Hold(objstore.OpGet) },
		"refused":     func(r *fixture, _ *File) { r.cfg.MayBypass = func(chunk.Object, chunk.ObjectID) bool { return false } },
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 64, nil)
			defer r.shutdown(t)
			obj, data := r.put("k", chunkBytes)
			f := r.open(t, obj)
			defer f.Close()
			prepare(r, f)
			start := time.Now()
			for range 10 {
				if readsExactly(t, f, data, 5, 100) {
					t.Errorf("%s: the read was exact", name)
				}
			}
			if gets := r.origin.Requests(objstore.OpGet); gets > 1 || time.Since(start) > 2*time.Second {
				t.Errorf("%s: %d requests in %v", name, gets, time.Since(start))
			}
		})
	}
}

func TestExactReadsPauseOnAFullLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 64, nil)
		defer r.shutdown(t)
		obj, data := r.put("k", chunkBytes)
		f := r.open(t, obj)
		defer f.Close()
		w := f.lane.window
		response := w.Open(time.Now(), true)
		for _, interval := range []time.Duration{time.Millisecond, 100 * time.Millisecond} {
			for range 10 {
				time.Sleep(interval)
				w.Observe(&response, time.Now(), blockOf(data, 0))
			}
		}
		w.Close(&response)
		if readsExactly(t, f, data, 5, 100) {
			t.Error("a read was exact although another response had become slow")
		}
		hasRoom := r.cfg.HasRoom
		r.cfg.HasRoom = func(chunk.Object, chunk.ObjectID, int64) bool { return false }
		if !readsExactly(t, f, data, 5, 100) {
			t.Error("a read took a whole block from a full link, although the cache could not keep it")
		}
		r.cfg.HasRoom = hasRoom
		time.Sleep(time.Second)
		if !readsExactly(t, f, data, 5, 100) {
			t.Error("exact reads did not resume")
		}
	})
}

func TestExactReadsNoticeAWarmUp(t *testing.T) {
	r := newFixture(t, 256, nil)
	defer r.shutdown(t)
	obj, data := r.put("k", 40*block)
	warm, probes := false, 0
	r.cfg.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
		probes++
		if !warm {
			return chunk.ErrNotCached
		}
		return slowFetcher(data, 0)(ctx, req, deliver)
	})
	f := r.open(t, obj)
	defer f.Close()
	for range 500 {
		readsExactly(t, f, data, 0, 100)
	}
	if probes > 50 {
		t.Errorf("500 reads of uncached data asked the peers %d times", probes)
	}
	warm = true
	for i := range int64(40) {
		if readsExactly(t, f, data, i*block, 100) && i >= 16 {
			t.Errorf("read %d after the warm-up went to the origin", i)
		}
	}
}

// A full disk accepts the blocks of a chunk, and evicts them before their samples have been read.
func TestLoadedChunkOutlastsAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 64, func(cfg *Config) {
			cfg.HasRoom = func(chunk.Object, chunk.ObjectID, int64) bool { return false }
		})
		defer r.shutdown(t)
		obj, _ := r.put("k", chunkBytes)
		const n = block / 4
		for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(chunkBytes / n) {
			f := r.open(t, obj)
			f.LoadChunk(t.Context(), int64(i*n))
			take := func() ([]byte, error) { return make([]byte, n), nil }
			if _, err := f.ReadLate(t.Context(), int64(i*n), n, take, func([][]byte) {}); err != nil {
				t.Error(err)
			}
			f.obj.disk.flush()
			f.Close()
			synctest.Wait()
			clear(r.tier.files[obj.ID()].blocks)
		}
		if gets := r.origin.Requests(objstore.OpGet); gets != 1 {
			t.Errorf("%d requests for one chunk", gets)
		}
	})
}
