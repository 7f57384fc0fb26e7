package cache

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// relayEvery is a cluster in which this node relays every nth chunk. It caches nothing.
type relayEvery struct{ n uint32 }

func (p *relayEvery) Relays(chunk.ObjectID) int { return int(p.n) }

func (p *relayEvery) IsRelay(req chunk.Request) bool { return small.ChunkOf(req.Span.First)%p.n == 0 }

func (p *relayEvery) Fetch(context.Context, chunk.Request, chunk.Deliver) error {
	return chunk.ErrNotCached
}

func TestPrefetchRelayed(t *testing.T) {
	for _, tt := range []struct {
		name       string
		diskChunks int64
		want       []int64
	}{
		{"enough space", 100, []int64{1, 4, 8, 2, 3}},
		{"space for five chunks", 10, []int64{1, 4, 2, 3}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				peers := &relayEvery{n: 4}
				r := newFixture(t, 16, func(c *Config) { c.Peers = peers })
				defer r.shutdown(t)
				r.sched.maxRequests = 1
				obj, _ := r.put("k", 10*chunkBytes)
				f := r.open(t, obj)
				defer f.Close()
				f.obj.disk.capacity.Store(tt.diskChunks * int64(small.BlocksPerChunk()))
				gate := r.origin.Hold(objstore.OpGet)
				f.Prefetch(chunkBytes, 3*chunkBytes)
				synctest.Wait()
				f.PrefetchRelayed(chunkBytes, obj.Size)
				gate.Open()
				synctest.Wait()
				if got := slices.Compact(r.requestedChunks()); !slices.Equal(got, tt.want) {
					t.Errorf("requested the chunks %v, want %v", got, tt.want)
				}
			})
		})
	}
}
