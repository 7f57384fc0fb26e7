package snapshot

import (
	"bytes"
	"fmt"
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
	for name, tt := range map[string]struct {
		requester func(id string) requester
		want      int64
	}{
		"unrelated":       {func(id string) requester { return requester{id, id} }, maxLoads},
		"one tenant":      {func(id string) requester { return requester{"x", id} }, maxLoads / 2},
		"one endpoint":    {func(id string) requester { return requester{id, "down"} }, maxLoads / 2},
		"shared endpoint": {func(string) requester { return requester{"x", "shared"} }, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			var loads loadLimiter
			var started atomic.Int64
			proceed := make(chan struct{})
			for i := range 2 * maxLoads {
				go func() {
					r := tt.requester(fmt.Sprint(i))
					_ = loads.acquire(t.Context(), r)
					started.Add(1)
					<-proceed
					loads.release(r)
				}()
			}
			if synctest.Wait(); started.Load() != tt.want {
				t.Errorf("%s: %d loads are running, want %d", name, started.Load(), tt.want)
			}
			if tt.want < maxLoads && loads.tryAcquire(requester{"y", "shared"}) != nil {
				t.Errorf("%s: another tenant has to wait", name)
			}
			close(proceed)
			if synctest.Wait(); started.Load() != 2*maxLoads {
				t.Errorf("%s: %d loads ran, want %d", name, started.Load(), 2*maxLoads)
			}
		})
	}
}
