package cache

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// hintedPeers own the odd chunks, and record the hints for them.
type hintedPeers struct {
	mu    sync.Mutex
	spans []chunk.Span
}

func (*hintedPeers) Fetch(context.Context, chunk.Request, chunk.Deliver) error {
	return chunk.ErrNotCached
}
func (*hintedPeers) OwnsAll(chunk.Object, chunk.ObjectID) bool { return false }

func (p *hintedPeers) Hint(_ context.Context, req chunk.Request) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spans = append(p.spans, req.Span)
	return nil
}

func TestFetchAheadLoadsOnlyOwnChunks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const chunks = maxHintChunks + 2
		peers := new(hintedPeers)
		r := newFixture(t, 64, func(c *Config) {
			c.Peers = peers
			c.Level = func(req chunk.Request) chunk.Level {
				return chunk.LevelOwner + chunk.Level(small.ChunkOf(req.Span.First)%2)
			}
		})
		defer r.shutdown(t)
		obj, _ := r.put("k", chunks*chunkBytes)
		closed := r.open(t, obj)
		closed.Close()
		if err := closed.FetchAhead(t.Context(), 0, obj.Size, chunk.Bulk); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		f := r.open(t, obj)
		defer f.Close()
		for i := range uint32(chunks) {
			if held := f.Holds(small.ChunkSpan(obj.Size, i)); held != (i%2 == 0) {
				t.Errorf("holds chunk %d: %v", i, held)
			}
		}
		step := maxHintChunks * small.BlocksPerChunk()
		if want := []chunk.Span{between(0, step), between(step, small.Blocks(obj.Size))}; !slices.Equal(peers.spans, want) {
			t.Errorf("sent the hints %v, want %v", peers.spans, want)
		}
	})
}

func TestFetchAheadStops(t *testing.T) {
	for name, room := range map[string]int64{"without room": 2 * chunkBytes, "with its context": 1 << 40} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 64, func(c *Config) {
				c.HasRoom = func(_ chunk.Object, _ chunk.ObjectID, n int64) bool { return n <= room }
			})
			defer r.shutdown(t)
			obj, _ := r.put("k", 20*chunkBytes)
			f := r.open(t, obj)
			defer f.Close()
			gate := r.origin.Hold(objstore.OpGet)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
			defer cancel()
			err := f.FetchAhead(ctx, 0, obj.Size, chunk.Readahead)
			gate.Open()
			synctest.Wait()
			want := min(room, 3*chunkBytes) // the first window
			if got := f.CachedBytes(); got != want || (err == nil) != (want == room) {
				t.Errorf("%s: cached %d bytes, want %d; error %v", name, got, want, err)
			}
		})
	}
}

// All nodes of a restore send the owner the same hint.
func TestRepeatedHintsLeaveTheWindowOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 64, nil)
		defer r.shutdown(t)
		obj, _ := r.put("k", 2*chunkBytes)
		f := r.open(t, obj)
		defer f.Close()
		gate := r.origin.Hold(objstore.OpGet)
		defer gate.Open()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		for _, index := range []int64{0, 0, 0, 0, 0, 0, 0, 1} {
			if err := f.FetchAhead(ctx, index*chunkBytes, chunkBytes, chunk.Readahead); err != nil {
				t.Fatalf("hint for chunk %d: %v", index, err)
			}
			synctest.Wait()
		}
	})
}

// A hint for readers on other nodes does not queue behind this node's own readahead.
func TestHintGoesBeforeReadahead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 64, nil)
		defer r.shutdown(t)
		own, _ := r.put("own", 9*chunkBytes)
		hinted, _ := r.put("hinted", 3*chunkBytes)
		f, other := r.open(t, own), r.open(t, hinted)
		defer f.Close()
		defer other.Close()
		r.cfg.Origin = slowFetcher(make([]byte, own.Size), time.Millisecond)
		f.Prefetch(0, own.Size)
		if err := other.FetchAhead(t.Context(), 0, hinted.Size, chunk.Readahead); err != nil {
			t.Fatal(err)
		}
		if got := f.CachedBytes(); got > 5*chunkBytes {
			t.Errorf("%d bytes of readahead arrived before the hint had started", got)
		}
		time.Sleep(time.Second)
	})
}

func TestOnlyOriginWaitsAreReported(t *testing.T) {
	for route, want := range map[chunk.Route]int{chunk.RouteOrigin: 1, chunk.RoutePeerCache: 0} {
		synctest.Test(t, func(t *testing.T) {
			const latency = 30 * time.Millisecond
			r := newFixture(t, 16, nil)
			defer r.shutdown(t)
			obj, data := r.put("k", chunkBytes)
			r.cfg.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
				return slowFetcher(data, latency)(ctx, req, func(b chunk.Block) error {
					b.Route = route
					return deliver(b)
				})
			})
			f, waits := r.open(t, obj), 0
			defer f.Close()
			f.OnOriginWait(func(off int64, since time.Time) {
				waits++
				if off != block || time.Since(since) != latency {
					t.Errorf("waited %v for offset %d", time.Since(since), off)
				}
			})
			wantRead(t, f, data, block+1, 1)
			wantRead(t, f, data, block+2, 1)
			if waits != want {
				t.Errorf("route %d: %d waits, want %d", route, waits, want)
			}
		})
	}
}

// The outermost relay gets its blocks from the owner, but they are part of a broadcast all the same.
func TestForwardedBlocksCountAsRelayed(t *testing.T) {
	for level, want := range map[chunk.Level]int64{chunk.LevelOwner: 0, chunk.LevelOwner + 1: chunkBytes} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 16, func(c *Config) {
				c.Level = func(chunk.Request) chunk.Level { return level }
			})
			defer r.shutdown(t)
			obj, data := r.put("k", 2*chunkBytes)
			r.cfg.Peers = slowFetcher(data, time.Millisecond)
			f := r.open(t, obj)
			defer f.Close()
			req := peerRequest(obj, "reader")
			req.Level = level + 1
			if _, err := r.collect(t.Context(), req); err != nil {
				t.Fatal(err)
			}
			if got := f.Conditions().RelayedBytes; got != want {
				t.Errorf("level %d: %d relayed bytes after serving a chunk, want %d", level, got, want)
			}
			wantRead(t, f, data, chunkBytes, chunkBytes)
			if got := f.Conditions().RelayedBytes; got != 0 {
				t.Errorf("level %d: %d relayed bytes after reading a chunk alone, want 0", level, got)
			}
		})
	}
}

func TestAwaitComplete(t *testing.T) {
	for _, disk := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 16, func(c *Config) {
				if !disk {
					c.Disk = nil
				}
			})
			defer r.shutdown(t)
			obj, _ := r.put("k", 20*chunkBytes+1)
			f := r.open(t, obj)
			defer f.Close()
			err := f.AwaitComplete(t.Context())
			if (disk && (err != nil || f.CachedBytes() != obj.Size)) || (!disk && (!errors.Is(err, ErrNoSpace) || len(r.origin.Gets()) > 0)) {
				t.Errorf("disk %v: %v after %d requests", disk, err, len(r.origin.Gets()))
			}
		})
	}
}
