package nextfile

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Large files are fetched only as far as the readers of a plan reach, and within the mount's limit.
func TestPlanContinuesItsReaders(t *testing.T) {
	const mib = 1 << 20
	x := New(Config{
		Files: 8, Bytes: 25 * mib, Started: new(atomic.Int64),
		Open: func(chunk.Object) (File, error) { return nopFile{}, nil },
		Resolve: func(_ context.Context, path string, _ namespace.Effort) (chunk.Object, error) {
			return chunk.Object{Key: path, Size: 10 * mib}, nil
		},
	})
	names := []string{"a", "b", "c", "d", "e", "f"}
	if err := x.Submit(0, "", false, "", names); err != nil {
		t.Fatal(err)
	}
	for i, step := range []struct {
		event   func()
		wantMiB []int64
	}{
		{func() { x.Opened("other") }, []int64{1, 0, 0, 0, 0, 0}},
		{func() { x.Opened("a") }, []int64{0, 0, 0, 0, 0, 0}},
		{func() { x.Opened("b") }, []int64{0, 0, 0, 0, 0, 0}},
		{func() { x.Overrun("other", 9*mib) }, []int64{0, 0, 0, 0, 0, 0}},
		{func() { x.Overrun("a", 4*mib) }, []int64{0, 0, 4, 0, 0, 0}},
		{func() { x.Overrun("b", 2*mib) }, []int64{0, 0, 4, 2, 0, 0}},
		{func() { x.Overrun("a", 90*mib) }, []int64{0, 0, 10, 10, 5, 0}},
		{func() { x.Overrun("a", 0) }, []int64{0, 0, 10, 10, 5, 0}},
		{func() { x.Opened("c") }, []int64{0, 0, 0, 10, 5, 0}},
	} {
		step.event()
		x.record(<-x.events, time.Now())
		x.reconcile(t.Context(), time.Now())
		got := make([]int64, len(names))
		for name, h := range x.held {
			got[slices.Index(names, name)] = h.bytes / mib
		}
		if !slices.Equal(got, step.wantMiB) {
			t.Fatalf("step %d: requested %v MiB, want %v", i, got, step.wantMiB)
		}
	}
}
