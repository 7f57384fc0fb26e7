package cache

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// sharedLink delivers data from the cache of a peer at one block per interval, however many fetches there are.
func sharedLink(data []byte, interval time.Duration) fetcherFunc {
	turn := make(chan struct{}, 1)
	return func(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
		for b := req.Span.First; b < req.Span.End(); b++ {
			turn <- struct{}{}
			time.Sleep(interval)
			<-turn
			next := blockOf(data, b)
			next.Route = chunk.RoutePeerCache
			if err := deliver(next); err != nil {
				return err
			}
		}
		return ctx.Err()
	}
}

// stream reads a file from start to end with readahead.
func stream(t *testing.T, f *File, data []byte) {
	wantRead(t, f, data, 0, block)
	f.Prefetch(0, int64(len(data)))
	for off := block; off < len(data); off += block {
		wantRead(t, f, data, off, block)
	}
}

// A slow disk delays neither a reader nor a peer unless this node owns the blocks. It then stores
// all of them.
func TestSlowDiskDelaysOnlyOwnedBlocks(t *testing.T) {
	const chunks, interval = 256, time.Millisecond
	const linkTime = chunks * chunkBytes / block * interval
	data := objstoretest.Bytes(0, chunks*chunkBytes)
	obj := chunk.Object{Origin: "https://s3.example.com", Bucket: "b", Key: "k", ETag: "e", Size: int64(len(data))}
	consumers := map[string]func(*testing.T, *fixture, *File){
		"reader": func(t *testing.T, _ *fixture, f *File) { stream(t, f, data) },
		"peer": func(t *testing.T, r *fixture, _ *File) {
			for i := range uint32(chunks) {
				req := peerRequest(obj, "p")
				req.Span = small.ChunkSpan(obj.Size, i)
				checkServe(t, r, t.Context(), req, data)
			}
		},
		"warm-up": func(t *testing.T, _ *fixture, f *File) {
			for i := range uint32(chunks) {
				if err := f.EnsureCached(t.Context(), i, chunk.Bulk); err != nil {
					t.Error(err)
				}
			}
		},
	}
	for name, consume := range consumers {
		for _, owned := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t, 512, func(c *Config) {
					c.Peers = sharedLink(data, interval)
					c.Owns = func(chunk.Object, chunk.ObjectID, uint32) bool { return owned }
					if !owned {
						c.Level = func(chunk.Request) chunk.Level { return chunk.LevelOwner + 1 }
					}
				})
				defer r.shutdown(t)
				r.tier.writeDelay = 20 * directWriters * interval
				f := r.open(t, obj)
				defer f.Close()
				start := time.Now()
				consume(t, r, f)
				elapsed := time.Since(start)
				if got := r.Stats().FetchedBytes[FromPeer].Load(); got != obj.Size {
					t.Errorf("%s, owned %v: fetched %d of %d bytes", name, owned, got, obj.Size)
				}
				stored := f.CachedBytes()
				omitted := r.Stats().NotStored.Load() * block
				mustStore := owned || name == "warm-up"
				if stored+omitted != obj.Size || (mustStore && omitted > 0) {
					t.Errorf("%s, owned %v: stored %d bytes and omitted %d of %d", name, owned, stored, omitted, obj.Size)
				}
				if !mustStore && elapsed > linkTime*10/9 {
					t.Errorf("%s took %v on a link that needs %v", name, elapsed, linkTime)
				}
			})
		}
	}
}

// A reader waits for the disk only for owned blocks, and only once they exceed the memory for unwritten ones.
func TestBurstWaitsForNoDisk(t *testing.T) {
	const buffers, interval = 2048, 10 * time.Microsecond
	const fitting = buffers / 8 * block / chunkBytes // chunks
	copyChunks := func(t *testing.T, f *File, data []byte) {
		for off := 0; off < len(data); off += chunkBytes {
			wantRead(t, f, data, off, chunkBytes)
		}
	}
	readAhead := func(t *testing.T, f *File, data []byte) {
		for off := 0; off < len(data); off += block {
			wantRead(t, f, data, off, block)
			f.Prefetch(int64(off), int64(min(fitting*chunkBytes, len(data)-off)))
		}
	}
	for name, read := range map[string]func(*testing.T, *File, []byte){"stream": readAhead, "copy": copyChunks} {
		for _, tt := range []struct {
			chunks       int
			owned, waits bool
		}{{fitting - 1, true, false}, {4 * fitting, true, true}, {fitting - 1, false, false}, {4 * fitting, false, false}} {
			synctest.Test(t, func(t *testing.T) {
				var stalls atomic.Int64
				r := newFixture(t, buffers, func(c *Config) {
					c.Owns = func(chunk.Object, chunk.ObjectID, uint32) bool { return tt.owned }
					if !tt.owned {
						c.Level = func(chunk.Request) chunk.Level { return chunk.LevelOwner + 1 }
					}
					c.CountStall = func(_ chunk.ObjectID, delta int64) { stalls.Add(max(0, delta)) }
				})
				defer r.shutdown(t)
				obj, data := r.put("k", tt.chunks*chunkBytes)
				r.cfg.Peers = sharedLink(data, interval)
				r.tier.writeDelay = time.Second
				f := r.open(t, obj)
				defer f.Close()
				start := time.Now()
				read(t, f, data[:len(data)-chunkBytes])
				f.IsCached() // as a further open does
				waited := time.Since(start) >= r.tier.writeDelay
				if waited != tt.waits || stalls.Load() > 0 != tt.waits {
					t.Errorf("%s %+v: took %v, with %d stalls", name, tt, time.Since(start), stalls.Load())
				}
				if stored := f.CachedBytes(); tt.owned && stored < obj.Size-chunkBytes {
					t.Errorf("%s %+v: stored %d of %d bytes", name, tt, stored, obj.Size)
				}
			})
		}
	}
}

// The open of a prefetched file does not wait until that can be passed through.
func TestPrefetchedFileOpensAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 2048, nil)
		defer r.shutdown(t)
		obj, _ := r.put("k", 4*chunkBytes)
		r.tier.writeDelay = time.Minute
		f := r.open(t, obj)
		defer f.Close()
		f.Prefetch(0, obj.Size)
		time.Sleep(time.Second)
		start := time.Now()
		f.Backing()
		if fetched := r.Stats().FetchedBytes[FromOrigin].Load(); fetched != obj.Size || time.Since(start) > 0 {
			t.Errorf("waited %v after fetching %d bytes", time.Since(start), fetched)
		}
	})
}

// Blocks that a reader takes from memory bypass the page cache, in whole runs. Blocks that will be read
// from disk do not.
func TestOnlyStreamedBlocksAreWrittenDirectly(t *testing.T) {
	const chunks = 96
	for _, reader := range []string{"streams", "stalls", "comes later", "reads the origin"} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 1024, nil)
			defer r.shutdown(t)
			obj, data := r.put("k", chunks*chunkBytes)
			r.cfg.Peers = sharedLink(data, time.Millisecond)
			f := r.open(t, obj)
			defer f.Close()
			var least, most int64
			switch reader {
			case "streams":
				stream(t, f, data)
				least, most = chunks*8*9/10, chunks*8
			case "reads the origin":
				r.cfg.Origin = r.cfg.Peers
				r.cfg.Peers = nil
				stream(t, f, data)
			case "stalls":
				wantRead(t, f, data, 0, block)
				f.Prefetch(0, obj.Size)
				least, most = int64(r.pages.fixed/2), int64(r.pages.fixed*3/4)
			default:
				f.Prefetch(0, obj.Size)
			}
			time.Sleep(time.Second)
			blocks, calls := r.tier.directBlocks.Load(), r.tier.directWrites.Load()
			if blocks < least || blocks > most || calls > blocks/4 {
				t.Errorf("reader %s: %d blocks in %d direct writes, want %d to %d", reader, blocks, calls, least, most)
			}
			if got := r.tier.files[obj.ID()].CachedBytes(); got != obj.Size {
				t.Errorf("reader %s: stored %d of %d bytes without a flush", reader, got, obj.Size)
			}
			if reads := r.tier.files[obj.ID()].reads; reads > 0 {
				t.Errorf("reader %s: %d reads from disk", reader, reads)
			}
		})
	}
}

// The blocks that a slow disk omits do not fill the memory behind the reader.
func TestOmittedBlocksLeaveMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 1024, func(c *Config) {
			c.Owns = func(chunk.Object, chunk.ObjectID, uint32) bool { return false }
		})
		defer r.shutdown(t)
		obj, data := r.put("k", 128*chunkBytes)
		r.cfg.Peers = sharedLink(data, time.Millisecond)
		r.tier.writeDelay = 100 * time.Millisecond
		f := r.open(t, obj)
		defer f.Close()
		stream(t, f, data)
		omitted := (obj.Size - f.CachedBytes()) / block
		if n := r.Stats().MemoryBlocks.Load(); n > 64 || omitted < 256 {
			t.Errorf("%d blocks are in memory, and %d were omitted", n, omitted)
		}
	})
}

// Ranks that each stream a slice of one file get their blocks from memory, like a single stream.
func TestSlicesAreWrittenDirectly(t *testing.T) {
	for _, ranks := range []int{2, 3, 8} {
		synctest.Test(t, func(t *testing.T) {
			const slice = 16 * chunkBytes
			r := newFixture(t, 1024, nil)
			defer r.shutdown(t)
			obj, data := r.put("k", ranks*slice)
			r.cfg.Peers = sharedLink(data, time.Millisecond)
			var running sync.WaitGroup
			for rank := range ranks {
				f := r.open(t, obj)
				defer f.Close()
				running.Go(func() {
					for off, end := rank*slice, (rank+1)*slice; off < end; off += block {
						f.Prefetch(int64(off), int64(min(2*chunkBytes, end-off)))
						wantRead(t, f, data, off, block)
					}
				})
				synctest.Wait() // the ranks start in ascending order, which looks like one reader that skips ahead
			}
			running.Wait()
			time.Sleep(time.Second)
			if direct := r.tier.directBlocks.Load() * block; direct < obj.Size*9/10 {
				t.Errorf("%d ranks: %d of %d bytes bypassed the page cache", ranks, direct, obj.Size)
			}
		})
	}
}

// Reads of any range get the right bytes from any mixture of memory and disk without a copy, and fall
// back to one only for a damaged block.
func TestReadInPlace(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	r := newFixture(t, 256, nil)
	defer r.shutdown(t)
	obj, data := r.put("k", 3*chunkBytes+1234)
	f := r.open(t, obj)
	defer f.Close()
	for range 300 {
		off := rng.IntN(len(data))
		n := 1 + rng.IntN(min(len(data)-off, 5*block))
		damaged := false
		if rng.IntN(4) == 0 {
			r.moveToDisk(f)
			damaged = rng.IntN(2) == 0 && r.tier.corrupt(obj.ID(), uint32(off/block))
		}
		var sent, copied []byte
		take := func() ([]byte, error) {
			copied = make([]byte, n)
			return copied, nil
		}
		got, err := f.ReadLate(t.Context(), int64(off), n, take, func(parts [][]byte) { sent = slices.Concat(parts...) })
		if got != n || err != nil || !bytes.Equal(append(sent, copied...), data[off:off+n]) {
			t.Fatalf("read %d at %d: %d bytes, error %v, or wrong data", n, off, got, err)
		}
		if (copied != nil) != damaged {
			t.Fatalf("read %d at %d: copied %v, damaged %v", n, off, copied != nil, damaged)
		}
	}
}

// More readers than there are buffers take turns instead of copying, unless the disk hangs.
func TestCrowdReadsInPlace(t *testing.T) {
	for _, delay := range []time.Duration{time.Millisecond, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			const readers = 100
			r := newFixture(t, 256, nil)
			defer r.shutdown(t)
			obj, data := r.put("k", readers*block)
			f := r.open(t, obj)
			defer f.Close()
			stream(t, f, data)
			r.moveToDisk(f)
			r.tier.runDelay = delay
			var copies atomic.Int64
			var running sync.WaitGroup
			for i := range readers {
				running.Go(func() {
					var got []byte
					take := func() ([]byte, error) {
						copies.Add(1)
						got = make([]byte, block)
						return got, nil
					}
					send := func(parts [][]byte) { got = slices.Concat(parts...) }
					_, err := f.ReadLate(t.Context(), int64(i*block), block, take, send)
					if err != nil || !bytes.Equal(got, data[i*block:][:block]) {
						t.Errorf("block %d: error %v, or wrong data", i, err)
					}
				})
			}
			running.Wait()
			var want int64
			if delay == time.Minute {
				want = readers - r.maxLoading()
			}
			if got := copies.Load(); got != want {
				t.Errorf("with reads of %v, %d readers copied, want %d", delay, got, want)
			}
		})
	}
}
