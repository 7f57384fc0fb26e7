package cache

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// In a restore, owners redirect requests and readers cancel hints that have already started fetches. The peers
// that receive the blocks are charged instead, and only once.
func TestPeersAreChargedWhatTheOriginSent(t *testing.T) {
	errRedirected := errors.New("redirected")
	for name, abandon := range map[string]func(*fixture, chunk.Request) error{
		"redirected request": func(r *fixture, req chunk.Request) error {
			return r.ServeBlocks(context.Background(), req, func(chunk.BlockRef) error { return errRedirected })
		},
		"canceled hint": func(r *fixture, req chunk.Request) error {
			req.Priority = chunk.Readahead
			err := r.FetchOwned(context.Background(), req)
			r.DeferCost(req.ID, req.Cost.Load())
			return err
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 64, func(cfg *Config) {
				cfg.HasRoom = func(chunk.Object, chunk.ObjectID, int64) bool { return true }
			})
			defer r.shutdown(t)
			obj, _ := r.put("k", chunkBytes)
			defer r.open(t, obj).Close()
			req := chunk.Request{
				Object: obj, ID: obj.ID(), Span: small.ChunkSpan(obj.Size, 0), From: "peer", Level: chunk.LevelOwner + 1,
				Cost: new(atomic.Int64),
			}
			if err := abandon(r, req); err != nil && !errors.Is(err, errRedirected) {
				t.Fatal(err)
			}
			synctest.Wait()
			if r.origin.Bytes() != obj.Size {
				t.Fatalf("%s: the origin sent %d of %d bytes", name, r.origin.Bytes(), obj.Size)
			}
			var charged int64
			for range 2 {
				req.Cost = new(atomic.Int64)
				err := r.ServeBlocks(t.Context(), req, func(b chunk.BlockRef) error {
					if b.Charged {
						charged += int64(b.Len)
					}
					return nil
				})
				if err != nil {
					t.Fatal(err)
				}
			}
			if charged != r.origin.Bytes() {
				t.Errorf("%s: peers were charged %d bytes, and the origin sent %d", name, charged, r.origin.Bytes())
			}
		})
	}
}
