package snapshot

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
)

func TestLargeIndexesAreEvicted(t *testing.T) {
	var buf bytes.Buffer
	header := manifest.Header{Prefixes: make([]string, 300_000)} // about 6 MiB in memory
	if err := manifest.Write(&buf, header, func(func(objstore.Info, error) bool) {}); err != nil {
		t.Fatal(err)
	}
	r, err := manifest.Open(t.Context(), manifest.FromReaderAt(bytes.NewReader(buf.Bytes())), int64(buf.Len()))
	if err != nil {
		t.Fatal(err)
	}
	s := NewService(nil, nil)
	for i := range byte(maxIndexes) {
		s.retain(chunk.ObjectID{i}, r)
	}
	oldest, newest := s.indexes.Contains(chunk.ObjectID{0}), s.indexes.Contains(chunk.ObjectID{maxIndexes - 1})
	if oldest || !newest {
		t.Errorf("retained oldest = %t, newest = %t; want only the newest", oldest, newest)
	}
}

func TestConcurrentLoadsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, proceed := NewService(nil, nil), make(chan struct{})
		var started atomic.Int64
		source := func(context.Context, []byte, int64) error {
			started.Add(1)
			<-proceed
			return objstore.ErrUnavailable
		}
		for range 2 * maxLoads {
			go func() { _, _ = s.load(t.Context(), source, 1<<20) }()
		}
		if synctest.Wait(); started.Load() != maxLoads {
			t.Errorf("%d loads are running, want %d", started.Load(), maxLoads)
		}
		close(proceed)
		if synctest.Wait(); started.Load() != 2*maxLoads {
			t.Errorf("%d loads ran, want %d", started.Load(), 2*maxLoads)
		}
	})
}
