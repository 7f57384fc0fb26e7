package writer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// A carelessBucket ignores conditions, so its client checks them with an earlier request.
type carelessBucket struct {
	Reader
	Changer
	mem *objstoretest.Mem

	mu  sync.Mutex
	rng *rand.Rand
}

func (b *carelessBucket) delay() {
	b.mu.Lock()
	delay := time.Duration(b.rng.Int64N(int64(50 * time.Millisecond)))
	b.mu.Unlock()
	time.Sleep(delay)
}

func (b *carelessBucket) CheckKey(string) error { return nil }

func (b *carelessBucket) List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	b.delay()
	return b.mem.List(ctx, req)
}

func (b *carelessBucket) Put(ctx context.Context, w Write, content io.ReaderAt) (objstore.Info, error) {
	if w.Atomic {
		return objstore.Info{}, errors.ErrUnsupported
	}
	b.delay()
	if current, _ := b.mem.Head(ctx, w.Key); !w.MayReplace && current.ETag != w.Previous {
		return objstore.Info{}, objstore.ErrChanged
	}
	b.delay()
	data, err := io.ReadAll(io.NewSectionReader(content, 0, w.Size))
	return b.mem.Put(w.Key, data), err
}

func (b *carelessBucket) Delete(_ context.Context, key, _ string) error {
	b.delay()
	b.mem.Delete(key)
	return nil
}

// Exactly one of the writers that know the same version of a lease replaces it, even if the server ignores conditions.
func TestLeaseHasOneWinnerWithoutConditions(t *testing.T) {
	for seed := range uint64(50) {
		synctest.Test(t, func(t *testing.T) {
			b := &carelessBucket{mem: objstoretest.NewMem(), rng: rand.New(rand.NewPCG(seed, 0))}
			w := New(Config{Timeout: time.Minute, Stats: new(objstore.WriteStats)}, Bucket{Reader: b, Changer: b})
			for range 2 { // a creation, and a replacement
				before, _ := b.mem.Head(t.Context(), "lease")
				var winners atomic.Int64
				var writers sync.WaitGroup
				for i := range 1 + seed%4 {
					writers.Go(func() {
						for tries := 0; tries < 100 && winners.Load() == 0; tries++ {
							if _, err := w.SwapLease(t.Context(), "lease", fmt.Append(nil, before.ETag, i), before.ETag); err == nil {
								winners.Add(1)
							}
							for range tries {
								b.delay()
							}
						}
					})
				}
				writers.Wait()
				left, _ := b.mem.List(t.Context(), objstore.ListRequest{})
				if winners.Load() != 1 || len(left.Objects) != 1 {
					t.Fatalf("seed %d: %d winners have left %v", seed, winners.Load(), left.Objects)
				}
			}
		})
	}
}
