package snapshot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
)

// largeManifest returns a manifest whose index takes about 6 MiB in memory.
func largeManifest(t *testing.T) []byte {
	var buf bytes.Buffer
	header := manifest.Header{Prefixes: make([]string, 300_000)}
	if err := manifest.Write(&buf, header, func(func(objstore.Info, error) bool) {}); err != nil {
		t.Fatal(err)
	}
	return buf.Bytes()
}

func serviceWithin(memory int64) *Service {
	b := budget.New()
	b.SetLimit(budget.Memory, memory)
	return NewService(nil, nil, b)
}

func TestLargeIndexesAreEvicted(t *testing.T) {
	data := largeManifest(t)
	source := manifest.FromReaderAt(bytes.NewReader(data))
	object := func(i int) chunk.Object { return chunk.Object{Key: fmt.Sprint(i), Size: int64(len(data))} }
	s := serviceWithin(48 << 20)
	for i := range 4 {
		if _, err := s.load(t.Context(), "tenant", object(i), source); err != nil {
			t.Fatal(err)
		}
	}
	_, oldest := s.indexes.Get(object(0).ID())
	_, newest := s.indexes.Get(object(3).ID())
	if oldest || !newest {
		t.Errorf("retained oldest = %t, newest = %t; want only the newest", oldest, newest)
	}
	if _, err := serviceWithin(8<<20).load(t.Context(), "tenant", object(0), source); !errors.Is(err, budget.ErrExhausted) {
		t.Errorf("load beyond the budget: %v, want ErrExhausted", err)
	}
}

// Stalled loads hold only their tenant's share.
func TestConcurrentLoadsAreBounded(t *testing.T) {
	data := largeManifest(t)
	obj := chunk.Object{Size: int64(len(data))}
	source := manifest.FromReaderAt(bytes.NewReader(data))
	synctest.Test(t, func(t *testing.T) {
		s := serviceWithin(128 << 20)
		var started atomic.Int64
		stalled := func(ctx context.Context, p []byte, off int64) error {
			if off > 0 { // the footer
				return source(ctx, p, off)
			}
			started.Add(1)
			<-ctx.Done()
			return ctx.Err()
		}
		for range 16 {
			go func() { _, _ = s.load(t.Context(), "stalled", obj, stalled) }()
		}
		synctest.Wait()
		if n := started.Load(); n < 1 || n > 5 {
			t.Errorf("%d loads of 10 MiB are running, want 1 to 5", n)
		}
		if _, err := s.load(t.Context(), "other", obj, source); err != nil {
			t.Error(err)
		}
	})
}
