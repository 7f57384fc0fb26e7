package cache

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

func keysOf(gets []objstoretest.Get) (keys []string) {
	for _, g := range gets {
		keys = append(keys, g.Key)
	}
	return keys
}

// Readers take turns.
func TestPrefetchIsFair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		r.sched.maxRequests = 1
		gate := r.origin.Hold(objstore.OpGet)
		for _, key := range []string{"a", "b", "c"} {
			obj, _ := r.put(key, 3*chunkBytes)
			f := r.open(t, obj)
			defer f.Close()
			f.Prefetch(0, obj.Size)
			synctest.Wait()
		}
		gate.Open()
		synctest.Wait()
		want := []string{"a", "b", "c", "a", "b", "c", "a", "b", "c"}
		if got := keysOf(r.origin.Gets()); !slices.Equal(got, want) {
			t.Errorf("request order\n%v, want\n%v", got, want)
		}
	})
}

func TestPrefetchEndsWithTheLastFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		obj, _ := r.put("k", 20*chunkBytes)
		f, other := r.open(t, obj), r.open(t, obj)
		r.origin.Hold(objstore.OpGet)
		f.Prefetch(0, obj.Size)
		synctest.Wait()
		f.Close()
		synctest.Wait()
		if got := r.Stats().Fetching.Load(); got == 0 {
			t.Error("prefetch canceled while a file is open")
		}
		other.Close()
		synctest.Wait()
		if got := r.Stats().Fetching.Load(); got != 0 || r.Stats().Failures.Load() != 0 {
			t.Errorf("%d fetches running, %d failed", got, r.Stats().Failures.Load())
		}
		if got := len(r.origin.Gets()); got > r.sched.maxRequests {
			t.Errorf("%d origin requests exceed the window", got)
		}
	})
}

func TestPrefetchContinuesForPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		obj, _ := r.put("k", chunkBytes)
		f := r.open(t, obj)
		gate := r.origin.Hold(objstore.OpGet)
		f.Prefetch(0, obj.Size)
		var wg sync.WaitGroup
		wg.Go(func() {
			got, err := r.collect(t.Context(), peerRequest(obj, "p"))
			if err != nil || len(got) != 8 {
				t.Errorf("peer got %d blocks, %v", len(got), err)
			}
		})
		synctest.Wait()
		f.Close()
		synctest.Wait()
		gate.Open()
		wg.Wait()
		if got := len(r.origin.Gets()); got != 1 {
			t.Errorf("%d origin requests, want 1", got)
		}
	})
}

func TestPrefetchIsDetachedFromTheRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		obj, _ := r.put("k", 4*chunkBytes)
		f := r.open(t, obj)
		defer f.Close()
		gate := r.origin.Hold(objstore.OpGet)
		ctx, interrupt := context.WithCancel(t.Context())
		done := make(chan error)
		go func() {
			f.Prefetch(0, obj.Size)
			_, err := f.ReadAt(ctx, make([]byte, 100), 0)
			done <- err
		}()
		synctest.Wait()
		interrupt()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("interrupted read: %v", err)
		}
		gate.Open()
		synctest.Wait()
		if got := f.CachedBytes(); got != obj.Size {
			t.Errorf("cached %d bytes of %d", got, obj.Size)
		}
	})
}

func TestConcurrentShardsAreFetchedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 32, nil)
		defer r.shutdown(t)
		var wg sync.WaitGroup
		var total int64
		for i := range 64 {
			obj, data := r.put(fmt.Sprint(i), 6*chunkBytes)
			total += obj.Size
			wg.Go(func() {
				f := r.open(t, obj)
				defer f.Close()
				for off := 0; off < len(data); off += block {
					f.Prefetch(int64(off+block), int64(len(data)))
					wantRead(t, f, data, off, block)
				}
			})
		}
		wg.Wait()
		if got := r.origin.Bytes(); got != total {
			t.Errorf("origin bytes: got %d, want %d", got, total)
		}
	})
}

// Only large objects that were read almost completely are marked for early eviction.
func TestConsumedObjects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		for name, c := range map[string]struct {
			size, from, to int
			want           int
		}{
			"whole":                   {3 * chunkBytes, 0, 3 * chunkBytes, 1},
			"all but the first block": {3 * chunkBytes, block, 3 * chunkBytes, 1},
			"a half":                  {3 * chunkBytes, 0, 3 * chunkBytes / 2, 0},
			"its end":                 {3 * chunkBytes, 2 * chunkBytes, 3 * chunkBytes, 0},
			"small":                   {chunkBytes / 2, 0, chunkBytes / 2, 0},
		} {
			obj, data := r.put(name, c.size)
			f := r.open(t, obj)
			for off := c.from; off < c.to; off += block {
				wantRead(t, f, data, off, min(block, c.to-off))
			}
			f.Close()
			synctest.Wait()
			if got := r.tier.files[obj.ID()].consumed; got != c.want {
				t.Errorf("%s: consumed %d times, want %d", name, got, c.want)
			}
		}
	})
}

func TestUnreadFileDoesNotResetConsumed(t *testing.T) {
	r := newFixture(t, 16, nil)
	defer r.shutdown(t)
	obj, data := r.put("k", 2*chunkBytes)
	ahead, f := r.open(t, obj), r.open(t, obj)
	for off := 0; off < len(data); off += block {
		wantRead(t, f, data, off, block)
	}
	f.Close()
	ahead.Close()
	r.Close()
	if got := r.tier.files[obj.ID()].consumed; got != 1 {
		t.Errorf("consumed %d times, want once", got)
	}
}

func TestShortPrefetchSurvivesClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		obj, data := r.put("k", chunkBytes+100)
		f := r.open(t, obj)
		wantRead(t, f, data, 0, chunkBytes)
		gate := r.origin.Hold(objstore.OpGet)
		f.Prefetch(chunkBytes, 100)
		synctest.Wait()
		f.Close()
		synctest.Wait()
		gate.Open()
		synctest.Wait()
		f = r.open(t, obj)
		defer f.Close()
		if got := f.CachedBytes(); got != obj.Size {
			t.Errorf("cached %d of %d bytes", got, obj.Size)
		}
	})
}

func TestPrefetchSkipsBlocksAlreadyRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		r.tier.full = true
		obj, data := r.put("k", chunkBytes-100)
		other, otherData := r.put("other", 2*block)
		f, reader := r.open(t, obj), r.open(t, other)
		defer f.Close()
		defer reader.Close()
		wantRead(t, reader, otherData, 0, block)
		synctest.Wait() // until the disk has rejected that block, prefetching counts on its space
		f.Prefetch(0, obj.Size)
		wantRead(t, f, data, 0, len(data))
		wantRead(t, reader, otherData, block, block)
		synctest.Wait()
		if got := r.origin.Bytes(); got != obj.Size+other.Size {
			t.Errorf("fetched %d bytes of %d", got, obj.Size+other.Size)
		}
	})
}

// With a full disk, prefetched blocks must stay in memory until they are read.
//
// Prefetching leaves an eighth of the buffers to the blocks that reads are waiting for. If more of those arrive at
// once, they can take the page of a prefetched block. So each reader has 16 buffers, or too few to prefetch at all.
func TestPrefetchIntoMemoryFetchesOnce(t *testing.T) {
	for _, c := range []struct{ buffers, readers int }{{4, 1}, {4, 4}, {16, 1}, {32, 2}, {64, 1}, {64, 4}} {
		t.Run(fmt.Sprintf("%d buffers, %d readers", c.buffers, c.readers), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t, c.buffers, nil)
				defer r.shutdown(t)
				r.tier.full = true
				var wg sync.WaitGroup
				var total int64
				for i := range c.readers {
					obj, data := r.put(fmt.Sprint(i), 6*512<<10-1000*i)
					total += obj.Size
					wg.Go(func() {
						f := r.open(t, obj)
						defer f.Close()
						const step = 2 * block
						for off := 0; off < len(data); off += step {
							wantRead(t, f, data, off, min(step, len(data)-off))
							f.CachedBytes() // waits for the rejected writes, which hold memory and hide that the disk is full
							f.Prefetch(int64(off+step), 512<<10)
						}
					})
				}
				wg.Wait()
				if got := r.origin.Bytes(); got != total {
					t.Errorf("origin bytes: got %d, want %d", got, total)
				}
			})
		})
	}
}

// Wanted reports whether any prefetch range is waiting to be fetched.
func (f *File) Wanted() bool {
	s := f.obj.c.sched
	s.mu.Lock()
	defer s.mu.Unlock()
	return !f.wanted.empty() && !f.obj.suspended.Load()
}
