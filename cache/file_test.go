package cache

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// EnsureCached stores chunks only on disk, and writes blocks that the disk rejected earlier.
func TestEnsureCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		data := make([]byte, 3*512<<10+77)
		r := newFixture(t, 64, func(c *Config) { c.Origin = slowFetcher(data, 10*time.Millisecond) })
		obj, _ := r.put("k", len(data))
		defer r.shutdown(t)
		f := r.open(t, obj)
		defer f.Close()
		span := func(i uint32) chunk.Span { return small.ChunkSpan(obj.Size, i) }
		for range 2 {
			for i := range uint32(2) {
				if err := f.EnsureCached(t.Context(), i, chunk.Bulk); err != nil || !f.Holds(span(i)) {
					t.Fatalf("chunk %d: %v, held %v", i, err, f.Holds(span(i)))
				}
			}
		}
		if kept := r.Stats().MemoryBlocks.Load(); kept != 0 {
			t.Errorf("%d blocks are in memory as well", kept)
		}
		full := func(is bool) {
			r.tier.mu.Lock()
			defer r.tier.mu.Unlock()
			r.tier.full = is
		}
		full(true)
		// This read leaves a block in memory only.
		buf := make([]byte, 1000)
		if _, err := f.ReadAt(t.Context(), buf, 2*512<<10); err != nil {
			t.Fatal(err)
		}
		if err := f.EnsureCached(t.Context(), 2, chunk.Bulk); !errors.Is(err, ErrNoSpace) || f.Holds(span(2)) {
			t.Fatalf("full disk: got %v, want ErrNoSpace", err)
		}
		if r.Stats().MemoryBlocks.Load() == 0 {
			t.Fatal("nothing is in memory")
		}
		full(false)
		if err := f.EnsureCached(t.Context(), 2, chunk.Bulk); err != nil || !f.Holds(span(2)) {
			t.Errorf("%v, held %v", err, f.Holds(span(2)))
		}
		r.DropFromMemory(obj)
		if kept := r.Stats().MemoryBlocks.Load(); kept != 0 {
			t.Errorf("%d blocks are in memory after DropFromMemory", kept)
		}
	})
}

func TestEnsureCachedFetchesOneChunkOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		obj, _ := r.put("k", 2*chunkBytes)
		f := r.open(t, obj)
		defer f.Close()
		if err := f.EnsureCached(t.Context(), 1, chunk.Bulk); err != nil {
			t.Fatal(err)
		}
		if got := f.CachedBytes(); got != chunkBytes {
			t.Errorf("cached %d bytes, want the second chunk", got)
		}
		if err := f.EnsureCached(t.Context(), 1, chunk.Bulk); err != nil || r.origin.Bytes() != chunkBytes {
			t.Errorf("second call: %v, %d bytes from the origin", err, r.origin.Bytes())
		}
	})
}

func TestReaderJoinsBulkFetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		obj, data := r.put("k", chunkBytes)
		f := r.open(t, obj)
		defer f.Close()
		gate := r.origin.Hold(objstore.OpGet)
		done := make(chan error, 1)
		go func() { done <- f.EnsureCached(t.Context(), 0, chunk.Bulk) }()
		synctest.Wait()
		var wg sync.WaitGroup
		wg.Go(func() { wantRead(t, f, data, 0, len(data)) })
		synctest.Wait()
		gate.Open()
		wg.Wait()
		if err := <-done; err != nil {
			t.Error(err)
		}
		if got := len(r.origin.Gets()); got != 1 {
			t.Errorf("%d origin requests, want 1", got)
		}
	})
}

func TestEnsureCachedErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 16, nil)
		defer r.shutdown(t)
		full, _ := r.put("full", chunkBytes)
		f := r.open(t, full)
		defer f.Close()
		r.tier.full = true
		if err := f.EnsureCached(t.Context(), 0, chunk.Bulk); !errors.Is(err, ErrNoSpace) {
			t.Errorf("a full disk: %v", err)
		}
		r.tier.full = false
		obj, _ := r.put("k", chunkBytes)
		f = r.open(t, obj)
		defer f.Close()
		ctx, cancel := context.WithCancel(t.Context())
		gate := r.origin.Hold(objstore.OpGet)
		done := make(chan error, 1)
		go func() { done <- f.EnsureCached(ctx, 0, chunk.Bulk) }()
		synctest.Wait()
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("cancelled: %v", err)
		}
		time.Sleep(linger)
		synctest.Wait()
		if got := r.Stats().Fetching.Load(); got != 0 {
			t.Errorf("%d fetches are left", got)
		}
		gate.Open()
		r.origin.Delete("k")
		if err := f.EnsureCached(t.Context(), 0, chunk.Bulk); !errors.Is(err, objstore.ErrNotExist) && !errors.Is(err, objstore.ErrChanged) {
			t.Errorf("gone: %v", err)
		}
	})
}
