package tarindex

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"go.uber.org/goleak"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testBlock = 4096

// fakeTar is a Source.
type fakeTar struct {
	data     []byte
	err      error
	hold     chan struct{} // if not nil, blocks the reads that end after holdFrom
	holdFrom int64

	reads atomic.Int64
	open  atomic.Int64
}

func (f *fakeTar) Close() { f.open.Add(-1) }

func (f *fakeTar) Prefetch(int64, int64) {}

func (f *fakeTar) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	f.reads.Add(1)
	if f.hold != nil && off+int64(len(p)) > f.holdFrom {
		select {
		case <-f.hold:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
	if f.err != nil {
		return 0, f.err
	}
	return copy(p, f.data[off:]), nil
}

// index requests the index of f, stored under key.
func (f *fakeTar) index(ctx context.Context, c *Cache, key string) (*Index, error) {
	obj := chunk.Object{Origin: "https://s3.test", Bucket: "b", Key: key, ETag: "e", Size: int64(len(f.data))}
	return c.Index(ctx, obj, Requester{chunk.NodeIdentity, "tenant"}, func() (Source, error) {
		f.open.Add(1)
		return f, nil
	})
}

func newTestCache(memoryBytes int64) *Cache {
	b := budget.New()
	b.SetLimit(budget.Memory, memoryBytes)
	return NewCache(Config{BlockBytes: testBlock, Budget: b, Logger: slog.New(slog.DiscardHandler)})
}

func samples(t *testing.T, n int, size int64) *fakeTar {
	var headers []tar.Header
	for i := range n {
		headers = append(headers, tar.Header{Name: fmt.Sprintf("%05d.bin", i), Size: size})
	}
	return &fakeTar{data: makeTar(t, headers...)}
}

func wantIndex(t *testing.T, c *Cache, f *fakeTar, key string) {
	t.Helper()
	x, err := f.index(t.Context(), c, key)
	if err != nil {
		t.Error(err)
	} else if !slices.Equal(x.nodes, scan(t, f.data).nodes) {
		t.Error("the index does not match the tar")
	}
}

func TestScanReadsHeadersOnly(t *testing.T) {
	f := samples(t, 50, 10*testBlock)
	wantIndex(t, newTestCache(8<<20), f, "x.tar")
	if n := f.reads.Load(); n != 51 {
		t.Errorf("%d blocks were read, want one per header and one for the end marker", n)
	}
}

// Requests share one scan. If the request that runs it is canceled, another takes over.
func TestScanIsShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := samples(t, 50, 100)
		f.hold = make(chan struct{})
		c := newTestCache(64 << 20)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		for range 2 { // one runs the scan and one waits
			wg.Go(func() {
				if _, err := f.index(ctx, c, "x.tar"); !errors.Is(err, context.Canceled) {
					t.Errorf("canceled request: %v", err)
				}
			})
		}
		synctest.Wait()
		for range 10 {
			wg.Go(func() { wantIndex(t, c, f, "x.tar") })
		}
		synctest.Wait()
		cancel()
		synctest.Wait()
		if n := f.open.Load(); n != 1 {
			t.Errorf("%d scans are running", n)
		}
		close(f.hold)
		wg.Wait()
		if c.Built() != 1 || f.open.Load() != 0 {
			t.Errorf("%d indexes were built and %d sources are open", c.Built(), f.open.Load())
		}
	})
}

func TestErrorsKeepTheirClass(t *testing.T) {
	f := samples(t, 20, 5000)
	f.err = objstore.ErrPermission
	c := newTestCache(8 << 20)
	if _, err := f.index(t.Context(), c, "x.tar"); !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("got %v", err)
	}
	f.err = nil
	wantIndex(t, c, f, "x.tar")
	text := &fakeTar{data: bytes.Repeat([]byte("no tar "), 1000)}
	for range 2 {
		if _, err := text.index(t.Context(), c, "text.tar"); !errors.Is(err, ErrNotTar) {
			t.Errorf("got %v", err)
		}
	}
	if n := c.Built(); n != 2 {
		t.Errorf("%d scans of two files", n)
	}
}

func TestIndexesFitTheBudget(t *testing.T) {
	f := samples(t, 2000, 0)
	size := scan(t, f.data).Bytes()
	c := newTestCache(5 * size)
	for _, key := range []string{"a.tar", "a.tar", "b.tar", "a.tar"} {
		wantIndex(t, c, f, key)
	}
	if n := c.Built(); n != 3 {
		t.Errorf("%d scans, want 3 because only the latest index is kept", n)
	}
	if _, err := f.index(t.Context(), newTestCache(size), "a.tar"); !errors.Is(err, ErrTooLarge) {
		t.Errorf("an index beyond the budget: %v, want ErrTooLarge", err)
	}
}

func liveHeapBytes() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// costlyHeaders returns, by name, archives that need one to three MiB to index.
func costlyHeaders(r *rand.Rand) map[string][]tar.Header {
	var deep, long []tar.Header
	for elements := 0; elements < 25000; {
		depth := 100 + r.IntN(1900)
		deep = append(deep, tar.Header{Name: fmt.Sprintf("%d/%sf", elements, strings.Repeat("a/", depth))})
		elements += depth
	}
	for i := range 500 {
		part := strings.Repeat("n", 200+r.IntN(55)) + "/"
		long = append(long, tar.Header{Name: fmt.Sprintf("%d/%sf", i, strings.Repeat(part, 15))})
	}
	records := make(map[string]string)
	for i := range 15000 + r.IntN(10000) {
		records[fmt.Sprintf("%X", i)] = "v"
	}
	return map[string][]tar.Header{"deep": deep, "long": long, "records": {{Name: "f", PAXRecords: records}}}
}

// The heap stays within the limit while many scans wait for their last header, and after they end.
func TestMemoryIsBounded(t *testing.T) {
	const limit = 16 << 20
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	for name, headers := range costlyHeaders(rand.New(rand.NewPCG(seed, 0))) {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeTar{data: makeTar(t, headers...), hold: make(chan struct{})}
			f.holdFrom = int64(len(f.data)) - 3*blockBytes
			c := newTestCache(limit)
			c.cfg.BlockBytes = blockBytes
			before := liveHeapBytes()
			var wg sync.WaitGroup
			for i := range 16 {
				wg.Go(func() { wantIndex(t, c, f, fmt.Sprint(i)) })
			}
			synctest.Wait()
			if used := liveHeapBytes() - before; used > limit {
				t.Errorf("%s: scans use %d bytes, want at most %d", name, used, limit)
			}
			close(f.hold)
			wg.Wait()
			if used := liveHeapBytes() - before; used > limit+limit/16 { // the margin is for the runtime
				t.Errorf("%s: indexes use %d bytes, want at most %d", name, used, limit)
			}
			if used, _ := c.cfg.Budget.Usage(budget.Memory); used > limit/3 { // what the cache may keep
				t.Errorf("%s: a reservation was not released", name)
			}
			runtime.KeepAlive(f)
		})
	}
}
