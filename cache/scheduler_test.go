package cache

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// requestedChunks returns the chunk of each origin GET, in order.
func (r *fixture) requestedChunks() (chunks []int64) {
	for _, g := range r.origin.Gets() {
		chunks = append(chunks, g.Off/chunkBytes)
	}
	return chunks
}

func TestReaderPromotesQueuedPrefetch(t *testing.T) {
	for node, name := range []string{"on the owner", "through a peer"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cl := newCluster(t, 0, 0)
				defer cl.shutdown(t)
				owner := cl.nodes[0]
				owner.limitOrigin(1)
				obj, data := owner.put("k", 4*chunkBytes)
				f := cl.nodes[node].open(t, obj)
				defer f.Close()
				gate := owner.origin.Hold(objstore.OpGet)
				for i := range int64(3) {
					f.Prefetch(i*chunkBytes, chunkBytes)
					synctest.Wait()
				}
				go wantRead(t, f, data, 2*chunkBytes, 1)
				synctest.Wait()
				gate.Open()
				synctest.Wait()
				if got, want := owner.requestedChunks(), []int64{0, 2, 1}; !slices.Equal(got, want) {
					t.Errorf("requested chunks %v, want %v", got, want)
				}
			})
		})
	}
}

func TestPrefetchFollowsSeekAndCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		r.sched.maxRequests = 1
		obj, data := r.put("k", 7*chunkBytes)
		f := r.open(t, obj)
		defer f.Close()
		gate := r.origin.Hold(objstore.OpGet)
		for _, bad := range [][2]int64{{-5, 10}, {obj.Size, 10}, {0, -1}} {
			f.Prefetch(bad[0], bad[1])
		}
		f.Prefetch(0, obj.Size)
		f.Prefetch(chunkBytes, obj.Size)
		f.CancelPrefetch(2*chunkBytes, chunkBytes)
		synctest.Wait()
		go wantRead(t, f, data, 4*chunkBytes, 1)
		synctest.Wait()
		gate.Open()
		synctest.Wait()
		if got, want := r.requestedChunks(), []int64{0, 4, 5, 6, 1, 3}; !slices.Equal(got, want) {
			t.Errorf("requested chunks %v, want %v", got, want)
		}
	})
}

func TestInactiveReaderReleasesSpaceAndResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 64, func(c *Config) { c.Disk = nil })
		defer r.shutdown(t)
		obj, data := r.put("k", 20*chunkBytes)
		f := r.open(t, obj)
		defer f.Close()
		f.Prefetch(0, obj.Size)
		time.Sleep(10 * unreadTTL)
		if got, referenced := r.origin.Bytes(), r.reserved[memorySpace].Load(); got != 16*block || referenced != 0 {
			t.Errorf("fetched %d blocks, %d referenced; want half of the memory tier, unreferenced", got/block, referenced)
		}
		for off := 0; off < len(data); off += block {
			wantRead(t, f, data, off, block)
		}
		if gets := len(r.origin.Gets()); gets > 60 || r.origin.Bytes() != obj.Size {
			t.Errorf("fetched %d blocks in %d requests, want 160 in at most 60", r.origin.Bytes()/block, gets)
		}
	})
}

func TestFailedPrefetch(t *testing.T) {
	for failure, want := range map[error]int64{io.ErrUnexpectedEOF: 4 * chunkBytes, objstore.ErrPermission: 0} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 16, nil)
			defer r.shutdown(t)
			r.sched.maxRequests = 1
			var failed atomic.Bool
			r.cfg.Peers = fetcherFunc(func(context.Context, chunk.Request, chunk.Deliver) error {
				if failed.Swap(true) {
					return chunk.ErrNotCached
				}
				return failure
			})
			obj, _ := r.put("k", 4*chunkBytes)
			f := r.open(t, obj)
			defer f.Close()
			f.Prefetch(0, obj.Size)
			time.Sleep(time.Minute)
			if got := f.CachedBytes(); got != want {
				t.Errorf("after %q: cached %d bytes, want %d", failure, got, want)
			}
		})
	}
}

func TestStalledReadaheadDoesNotBlockOtherWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		r.cfg.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
			if req.Object.Key == "stalled" {
				return hang(ctx, req, d)
			}
			return chunk.ErrNotCached
		})
		open := func(bucket, key string) *File {
			obj, _ := r.put(key, 8*chunkBytes)
			obj.Bucket = bucket
			return r.open(t, obj)
		}
		stalled, bulk, other := open("a", "stalled"), open("a", "bulk"), open("b", "other")
		defer stalled.Close()
		defer bulk.Close()
		defer other.Close()
		start := time.Now()
		stalled.Prefetch(0, 8*chunkBytes)
		other.Prefetch(0, 8*chunkBytes)
		if err := bulk.EnsureCached(t.Context(), 0, chunk.Bulk); err != nil || time.Since(start) > 0 {
			t.Errorf("EnsureCached returned %v after %v", err, time.Since(start))
		}
		synctest.Wait()
		if got := other.CachedBytes(); got != 8*chunkBytes {
			t.Errorf("prefetched %d bytes from the other bucket, want all", got)
		}
	})
}

// A delayedStore waits before each GET.
type delayedStore struct {
	objstore.Store
	delay time.Duration
}

func (s delayedStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	if backoff.Sleep(ctx, s.delay) != nil {
		return nil, ctx.Err()
	}
	return s.Store.Get(ctx, key, etag, off, n)
}

func TestMovingOriginQueueExtendsTimeout(t *testing.T) {
	for delay, want := range map[time.Duration]error{testTimeout / 2: nil, time.Hour: objstore.ErrUnavailable} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 8, func(c *Config) { c.ProgressTimeout = testTimeout })
			defer r.shutdown(t)
			store := objstore.NewLimiter(1, 0).Wrap(delayedStore{r.origin, delay}, objstore.Bucket{}, "", nil)
			r.cfg.Origin = &OriginFetcher{Geometry: small, Origins: oneStore{store}, Arena: r.arena}
			start := time.Now()
			var wg sync.WaitGroup
			for i := range 6 {
				obj, _ := r.put(fmt.Sprint(i), block)
				wg.Go(func() {
					f := r.open(t, obj)
					defer f.Close()
					_, err := f.ReadAt(t.Context(), make([]byte, block), 0)
					if !errors.Is(err, want) || (err != nil && time.Since(start) != testTimeout) {
						t.Errorf("delay %v: got %v after %v, want %v", delay, err, time.Since(start), want)
					}
				})
			}
			wg.Wait()
		})
	}
}

func TestBlockedDiskDelaysNeitherReadersNorPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 64, nil)
		defer r.shutdown(t)
		r.tier.writable = make(chan struct{})
		obj, data := r.put("k", chunkBytes)
		f := r.open(t, obj)
		defer f.Close()
		wantRead(t, f, data, 0, len(data))
		if got, err := r.collect(t.Context(), peerRequest(obj, "p")); len(got) != 8 || r.origin.Bytes() != obj.Size {
			t.Errorf("served %d blocks (error %v) for %d origin bytes", len(got), err, r.origin.Bytes())
		}
		close(r.tier.writable)
		if got := f.CachedBytes(); got != obj.Size || r.tier.files[obj.ID()].writes > 2 {
			t.Errorf("wrote %d bytes in %d calls, want all in at most 2", got, r.tier.files[obj.ID()].writes)
		}
	})
}

func TestSlowDiskPacesFetchesWithOneWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 256, nil) // 32 blocks may wait for the disk
		defer r.shutdown(t)
		r.tier.writeDelay = time.Second
		obj, data := r.put("k", 16*chunkBytes)
		f := r.open(t, obj)
		defer f.Close()
		f.Prefetch(0, obj.Size)
		synctest.Wait()
		if writers, dirty := r.tier.writers.Load(), r.dirty.Load(); writers != 1 || dirty > 32+r.Stats().Fetching.Load() {
			t.Errorf("%d writers and %d unwritten blocks, want one writer and 32 blocks plus one per fetch", writers, dirty)
		}
		wantRead(t, f, data, 0, len(data))
	})
}

func TestFrozenPeerDoesNotDelayReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 4, func(c *Config) { c.Disk = nil })
		defer r.shutdown(t)
		obj, data := r.put("k", chunkBytes)
		r.cfg.Origin = slowFetcher(data, time.Second)
		f := r.open(t, obj)
		defer f.Close()
		thaw := make(chan struct{})
		var wg sync.WaitGroup
		wg.Go(func() {
			wantRead(t, f, data, 0, len(data))
			close(thaw)
		})
		synctest.Wait()
		sent := 0
		err := r.ServeBlocks(t.Context(), peerRequest(obj, "p"), func(chunk.BlockRef) error {
			<-thaw
			sent++
			return nil
		})
		wg.Wait()
		if err != nil || sent != 8 {
			t.Errorf("sent %d of 8 blocks, error %v", sent, err)
		}
	})
}

func TestLowerLevelFetchReplacesHigher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, func(c *Config) {
			c.Level = func(chunk.Request) chunk.Level { return readerLevel }
			c.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
				if req.Level == readerLevel {
					return hang(ctx, req, d)
				}
				return chunk.ErrNotCached
			})
		})
		defer r.shutdown(t)
		obj, _ := r.put("k", chunkBytes)
		f := r.open(t, obj)
		defer f.Close()
		f.Prefetch(0, chunkBytes)
		_, err := r.collect(t.Context(), peerRequest(obj, "p"))
		synctest.Wait()
		if n := r.Stats().Fetching.Load(); err != nil || n != 0 {
			t.Errorf("error %v and %d running fetches, want none", err, n)
		}
	})
}

// With many files and no space, events do not each start a search, and none of them is lost.
func TestSearchForSpaceIsPausedAndResumed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 4 * minPauseFiles
		r := newFixture(t, 16, func(c *Config) { c.Disk = nil })
		defer r.shutdown(t)
		var files []*File
		for i := range count {
			obj, _ := r.put(fmt.Sprint(i), block)
			f := r.open(t, obj)
			defer f.Close()
			f.Prefetch(0, block)
			files = append(files, f)
		}
		time.Sleep(time.Second)
		for _, f := range files {
			before := r.Stats().Fetches.Load()
			r.sched.poll() // finds nothing
			queued := f.lane.files.Len()
			f.Close() // frees a block
			synctest.Wait()
			if queued >= minPauseFiles && r.Stats().Fetches.Load() != before {
				t.Fatalf("searched %d files again at once", queued)
			}
			time.Sleep(count * pausePerFile)
			synctest.Wait()
			if queued > 0 && r.Stats().Fetches.Load() != before+1 {
				t.Fatalf("the freed block was not used with %d files queued", queued)
			}
		}
	})
}

func TestCachedObjectIsReadWithoutTheScheduler(t *testing.T) {
	r := newFixture(t, 64, nil)
	defer r.shutdown(t)
	obj, data := r.put("k", 2*chunkBytes)
	f := r.open(t, obj)
	defer f.Close()
	if err := f.AwaitComplete(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.obj.releaseUnread(0, math.MaxUint32)
	f.obj.c.sched.mu.Lock()
	defer f.obj.c.sched.mu.Unlock()
	f.Prefetch(0, obj.Size)
	wantRead(t, f, data, 0, len(data))
}
