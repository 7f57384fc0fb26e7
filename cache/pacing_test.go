package cache

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A file that is read once leaves only its owned blocks behind, and its memory follows the lookahead.
func TestReadOnceStoresOnlyOwnedBlocks(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	synctest.Test(t, func(t *testing.T) {
		const chunks, ahead = 32, 2 * chunkBytes
		owns := func(_ chunk.Object, _ chunk.ObjectID, b uint32) bool { return seed>>small.ChunkOf(b)&1 == 1 }
		r := newFixture(t, 1024, func(c *Config) { c.Owns = owns })
		defer r.shutdown(t)
		obj, data := r.put("k", chunks*chunkBytes)
		r.cfg.Peers = sharedLink(data, time.Millisecond)
		f := r.open(t, obj)
		defer f.Close()
		f.ReadOnce()
		for off := 0; off < len(data); off += block {
			f.Prefetch(int64(off), ahead)
			time.Sleep(20 * time.Millisecond)
			wantRead(t, f, data, off, block)
			if n := r.Stats().MemoryBlocks.Load(); n > ahead/block+reorderBlocks {
				t.Fatalf("%d blocks in memory at offset %d", n, off)
			}
		}
		for b := range small.Blocks(obj.Size) {
			if stored := f.Holds(between(b, b+1)); stored != owns(obj, obj.ID(), b) {
				t.Errorf("block %d: stored is %v", b, stored)
			}
		}
		f.Close()
		fetched := r.Stats().FetchedBytes[FromPeer].Load()
		if n := r.Stats().MemoryBlocks.Load(); n > 0 || fetched != obj.Size {
			t.Errorf("%d blocks remain in memory; fetched %d of %d bytes", n, fetched, obj.Size)
		}
	})
}

// A validation loop may read the same first samples each time. A look at the header is not a first read.
func TestSecondReadIsKeptAfterAnyTime(t *testing.T) {
	for _, part := range []int{chunkBytes, 8 * chunkBytes} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 2048, func(c *Config) {
				c.Owns = func(chunk.Object, chunk.ObjectID, uint32) bool { return false }
			})
			defer r.shutdown(t)
			obj, data := r.put("k", 8*chunkBytes)
			r.cfg.Peers = sharedLink(data, time.Millisecond)
			for pass, n := range []int{1, part, part} {
				f := r.open(t, obj)
				f.ReadOnce()
				f.Prefetch(0, int64(n))
				wantRead(t, f, data, 0, n)
				if kept := f.CachedBytes() >= int64(n); kept != (pass == 2) {
					t.Errorf("pass %d of %d bytes: kept is %v", pass, n, kept)
				}
				f.Close()
				for shard := range 100_000 {
					r.streamed.add(chunk.Object{Size: int64(pass*100_000 + shard)}.ID())
				}
				time.Sleep(24 * time.Hour)
			}
		})
	}
}

// Only the blocks that were requested before a reader went back are fetched twice.
func TestReadOnceEndsWhenAReaderGoesBack(t *testing.T) {
	const size, ahead = 32 * chunkBytes, 2 * chunkBytes
	for _, lag := range []int{2 * reorderBlocks * block, size / 2, size} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 1024, func(c *Config) {
				c.Owns = func(chunk.Object, chunk.ObjectID, uint32) bool { return false }
			})
			defer r.shutdown(t)
			obj, data := r.put("k", size)
			r.cfg.Peers = sharedLink(data, time.Millisecond)
			var ranks [3]*File
			for i := range ranks {
				ranks[i] = r.open(t, obj)
				defer ranks[i].Close()
				ranks[i].ReadOnce()
			}
			for lead := 0; lead < size+len(ranks)*lag; lead += block {
				for i, f := range ranks {
					if off := lead - i*lag; off >= 0 && off < size {
						f.Prefetch(int64(off), ahead)
						wantRead(t, f, data, off, block)
					}
				}
			}
			if fetched := r.Stats().FetchedBytes[FromPeer].Load(); fetched > int64(size+lag+ahead) {
				t.Errorf("ranks %d bytes apart: fetched %d bytes of %d", lag, fetched, size)
			}
		})
	}
}

// A rejected write may concern only one tenant's quota, and must not keep the node's memory in use.
func TestIdleCacheReleasesBlocks(t *testing.T) {
	for _, disk := range []string{"working", "full", "failed"} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 64, nil)
			defer r.shutdown(t)
			r.tier.full = disk == "full"
			r.tier.noAcquire = disk == "failed"
			go r.Run(t.Context())
			obj, data := r.put("k", chunkBytes)
			f := r.open(t, obj)
			defer f.Close()
			wantRead(t, f, data, 0, 1)
			time.Sleep(2*trimInterval + time.Second)
			if n := r.arena.InUse(); n > 0 {
				t.Errorf("%s disk: %d buffers in use", disk, n)
			}
		})
	}
}

// A stream keeps most of a full link, and a warm-up beside it neither stops nor stays slow afterwards.
func TestBulkWorkYieldsToAWaitingStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const chunks, interval = 64, 80 * time.Millisecond
		const linkTime = chunks * chunkBytes / block * interval
		r := newFixture(t, 1024, nil)
		defer r.shutdown(t)
		obj, data := r.put("read", chunks*chunkBytes)
		other, _ := r.put("warm", chunks*chunkBytes)
		r.cfg.Peers = sharedLink(data, interval)
		f := r.open(t, obj)
		defer f.Close()
		wantRead(t, f, data, 0, chunkBytes) // measures the idle link
		warmed := r.open(t, other)
		defer warmed.Close()
		var done atomic.Int64
		var bulk sync.WaitGroup
		for i := range uint32(chunks) {
			bulk.Go(func() {
				if err := warmed.EnsureCached(context.Background(), i, chunk.Bulk); err != nil {
					t.Error(err)
				}
				done.Add(1)
			})
		}
		start := time.Now()
		for off := 0; off < len(data); off += chunkBytes {
			f.Prefetch(int64(off), 2*chunkBytes)
			wantRead(t, f, data, off, chunkBytes)
		}
		if took := time.Since(start); took > linkTime*5/4 || done.Load() < 5 {
			t.Errorf("the stream took %v on a link that needs %v, beside %d bulk chunks", took, linkTime, done.Load())
		}
		bulk.Wait()
		if took := time.Since(start); took > 2*linkTime+3*time.Second {
			t.Errorf("both took %v", took)
		}
	})
}

// The copy of a saved file leaves the link to a reader of any bucket and file size, and still advances.
func TestCopiesYieldToReadersOfOtherBuckets(t *testing.T) {
	for _, fileBytes := range []int{chunkBytes / 2, 4 * chunkBytes} {
		synctest.Test(t, func(t *testing.T) {
			const chunks, interval = 64, 10 * time.Millisecond
			const linkTime = chunks * chunkBytes / block * interval
			r := newFixture(t, 1024, nil)
			defer r.shutdown(t)
			obj, data := r.put("saved", 2*chunks*chunkBytes)
			r.cfg.Peers = sharedLink(data, interval)
			saved, err := r.OpenAs(obj, func() chunk.Identity { return chunk.NoIdentity })
			if err != nil {
				t.Fatal(err)
			}
			defer saved.Close()
			var copies sync.WaitGroup
			for i := range small.Chunks(obj.Size) {
				copies.Go(func() { _ = saved.EnsureCached(t.Context(), i, chunk.Bulk) })
			}
			start := time.Now()
			for i := range chunks * chunkBytes / fileBytes {
				f := r.open(t, chunk.Object{Origin: obj.Origin, Bucket: "dataset", Key: fmt.Sprint(i), ETag: "e", Size: int64(fileBytes)})
				stream(t, f, data[:fileBytes])
				f.Close()
			}
			took := time.Since(start)
			copied := saved.CachedBytes() / chunkBytes
			t.Logf("files of %d bytes: %v on a link that needs %v, beside %d copied chunks", fileBytes, took, linkTime, copied)
			if took > linkTime*3/2 || copied < 5 {
				t.Error("want two thirds of the link for the reader, and at least 5 chunks")
			}
			copies.Wait()
			if saved.CachedBytes() != obj.Size || time.Since(start) > 3*linkTime+3*time.Second {
				t.Errorf("copied %d of %d bytes in %v", saved.CachedBytes(), obj.Size, time.Since(start))
			}
		})
	}
}

// A job reads nothing while it saves, so the copies start on an idle link. Whenever the job reads again, at most the
// rest of one chunk delays it.
func TestCopiesLeaveRoomForAReaderThatReturns(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 20 {
		synctest.Test(t, func(t *testing.T) {
			const chunks = 16
			chunkTime := time.Duration(100+rng.IntN(900)) * time.Millisecond
			pause := time.Duration(rng.Float64() * chunks / 2 * float64(chunkTime))
			r := newFixture(t, 1024, nil)
			defer r.shutdown(t)
			files := 1 << rng.IntN(5)
			_, data := r.put("content", chunks*chunkBytes)
			shard, _ := r.put("shard", chunkBytes)
			r.cfg.Peers = sharedLink(data, chunkTime*block/chunkBytes)
			start := time.Now()
			var copies sync.WaitGroup
			for file := range files {
				obj, _ := r.put(fmt.Sprint("saved", file), chunks/files*chunkBytes)
				saved, err := r.OpenAs(obj, func() chunk.Identity { return chunk.NoIdentity })
				if err != nil {
					t.Fatal(err)
				}
				defer saved.Close()
				for i := range uint32(chunks / files) {
					copies.Go(func() {
						if err := saved.EnsureCached(t.Context(), i, chunk.Bulk); err != nil {
							t.Error(err)
						}
					})
				}
			}
			time.Sleep(pause)
			f := r.open(t, shard)
			defer f.Close()
			wantRead(t, f, data, 0, chunkBytes)
			if took := time.Since(start) - pause; took > 2*chunkTime {
				t.Errorf("after %v, a read took %v on a link that needs %v", pause, took, chunkTime)
			}
			copies.Wait()
			if time.Since(start) > (chunks+1)*chunkTime+3*time.Second {
				t.Errorf("copied %d files in %v, at %v per chunk", files, time.Since(start), chunkTime)
			}
		})
	}
}

func TestSlowSenderDoesNotHoldUpOtherCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const chunks = 16
		r := newFixture(t, 1024, nil)
		defer r.shutdown(t)
		fast, data := r.put("fast", chunks*chunkBytes)
		slow, _ := r.put("slow", chunks*chunkBytes)
		links := map[string]chunk.Fetcher{
			"fast": sharedLink(data, 10*time.Millisecond*block/chunkBytes),
			"slow": sharedLink(data, 4*time.Second*block/chunkBytes),
		}
		r.cfg.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
			return links[req.Object.Key].Fetch(ctx, req, deliver)
		})
		copyAll := func(obj chunk.Object) {
			f, err := r.OpenAs(obj, func() chunk.Identity { return chunk.NoIdentity })
			if err != nil {
				t.Error(err)
				return
			}
			defer f.Close()
			for i := range uint32(chunks) {
				if err := f.EnsureCached(t.Context(), i, chunk.Bulk); err != nil {
					t.Error(err)
				}
			}
		}
		var background sync.WaitGroup
		defer background.Wait()
		background.Go(func() { copyAll(slow) })
		time.Sleep(10 * time.Second)
		start := time.Now()
		copyAll(fast)
		if took := time.Since(start); took > time.Second {
			t.Errorf("the copy from the healthy sender took %v", took)
		}
	})
}

// However long readers wait on a full link, bulk work starts a chunk at least every 16 s.
func TestBulkWorkIsNeverStarved(t *testing.T) {
	var pace bulkPace
	now := time.Now()
	for range 3600 {
		now = now.Add(time.Second)
		pace.streamAt = now
		pace.slowDown(now, chunk.Conditions{Horizon: 300 * time.Millisecond, Requests: 3}, true)
		if gap := pace.gapAt(now); gap > 16*time.Second {
			t.Fatalf("the gap between two chunks is %v", gap)
		}
	}
}

// A synchronous job keeps its pace beside a warm-up on all its nodes, which share the origin's link.
// Its queue is short, and it gets about 0.95 with the higher demand.
func TestBulkWorkLeavesAJobItsRate(t *testing.T) {
	shorttest.Skip(t)
	const nodes, chunks, chunkTime = 4, 128, 80 * time.Millisecond
	for _, demand := range []float64{0.2, 0.8} {
		synctest.Test(t, func(t *testing.T) {
			steps := int(chunks * demand)
			var link chunk.Fetcher
			var queues []chan struct{}
			var warmed []*File
			var tasks sync.WaitGroup
			ctx, cancel := context.WithCancel(t.Context())
			for range nodes {
				r := newFixture(t, 256, nil)
				defer r.shutdown(t)
				obj, data := r.put("read", chunks*chunkBytes)
				if link == nil {
					link = sharedLink(data, chunkTime*block/chunkBytes)
				}
				r.cfg.Peers = link
				f := r.open(t, obj)
				defer f.Close()
				obj.Key = "warm"
				other := r.open(t, obj)
				defer other.Close()
				queue := make(chan struct{}, 1) // the loader's batches
				queues = append(queues, queue)
				warmed = append(warmed, other)
				tasks.Go(func() {
					for off := 0; off <= steps*chunkBytes; off += chunkBytes {
						f.Prefetch(int64(off), 2*chunkBytes)
						wantRead(t, f, data, off, chunkBytes)
						queue <- struct{}{}
					}
				})
				<-queue // the node has measured the link
			}
			for _, f := range warmed {
				tasks.Go(func() { _ = f.FetchAhead(ctx, 0, chunks*chunkBytes, chunk.Bulk) })
			}
			start := time.Now()
			for range steps {
				for _, queue := range queues {
					<-queue
				}
				time.Sleep(time.Duration(float64(nodes*chunkTime) / demand))
			}
			utilization := float64(steps) * float64(nodes*chunkTime) / demand / float64(time.Since(start))
			var spareUsed float64
			for _, f := range warmed {
				spareUsed += float64(f.CachedBytes()) / (nodes * chunks * chunkBytes) / (1 - demand)
			}
			if utilization < 0.9 || spareUsed < 0.25 {
				t.Errorf("demand %v: utilization %.2f, and the warm-up got %.2f of the rest", demand, utilization, spareUsed)
			}
			cancel()
			tasks.Wait()
		})
	}
}

// Only a small file of another node is left out, and only on its first read.
func TestSmallFileIsStoredOnItsSecondRead(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for _, size := range []int{1, 1 + rng.IntN(block), 1 + rng.IntN(maxSmallBytes), maxSmallBytes + 1} {
		for _, owned := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t, 4096, func(c *Config) {
					c.Owns = func(chunk.Object, chunk.ObjectID, uint32) bool { return owned }
				})
				defer r.shutdown(t)
				obj, data := r.put("k", size)
				r.cfg.Peers = sharedLink(data, time.Millisecond)
				for pass := range 2 {
					f := r.open(t, obj)
					f.StoreOnSecondRead()
					if err := f.Load(t.Context(), 0, obj.Size); err != nil {
						t.Fatal(err)
					}
					wantRead(t, f, data, 0, size)
					want := obj.Size
					if pass == 0 && !owned && size <= maxSmallBytes {
						want = 0
					}
					if got := f.CachedBytes(); got != want {
						t.Errorf("%d bytes, owned %t, pass %d: stored %d bytes", size, owned, pass, got)
					}
					f.Close()
					time.Sleep(time.Second)
				}
			})
		}
	}
}
