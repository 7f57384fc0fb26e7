package tarindex

import (
	"archive/tar"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// longNames returns a tar whose headers often span block boundaries.
func longNames(t *testing.T, n int, size int64) []byte {
	var hs []tar.Header
	for i := range n {
		hs = append(hs, tar.Header{Name: strings.Repeat("long/", 60) + fmt.Sprint(i), Size: size})
	}
	return makeTar(t, hs...)
}

// idle reports whether Run has no pending work.
func (g *partialSet) idle() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, x := range g.all {
		if x.queued {
			return false
		}
	}
	return true
}

// Streaming a tar in any block order indexes it without extra reads.
func TestIndexFromStreamedBlocks(t *testing.T) {
	for _, c := range []struct {
		name  string
		order func([]int64)
		held  bool // blocks remain cached
	}{
		{"in order, uncached", func([]int64) {}, false},
		{"reordered blocks, uncached", func(b []int64) {
			for i := 0; i+4 <= len(b); i += 4 {
				slices.Reverse(b[i : i+4])
			}
		}, false},
		{"reordered chunks", func(b []int64) {
			for i := 0; i+8 <= len(b); i += 8 {
				slices.Reverse(b[i : i+8])
			}
		}, true},
		{"backwards", slices.Reverse[[]int64], true},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFakeTar(longNames(t, 400, 900))
			l := startCache(t, f, nil)
			order := f.blocks()
			c.order(order)
			for _, b := range order {
				f.mu.Lock()
				f.held[b] = c.held
				f.mu.Unlock()
				f.arrive(l, b)
				if b >= 50 { // let Run go idle first
					settle(t, l, l.partials.idle)
				}
			}
			settle(t, l, func() bool { return l.stats.Streamed.Load() == 1 })
			wantIndex(t, l, f)
			if n := l.stats.Scanned.Load(); n != 0 || len(f.fetched) != 0 {
				t.Errorf("%d scans, %d blocks were fetched", n, len(f.fetched))
			}
			for _, b := range order { // the next epoch
				f.arrive(l, b)
			}
			if n := l.stats.Streamed.Load(); n != 1 {
				t.Errorf("index was built %d times", n)
			}
		})
	}
}

// Observe must not wait for a scan, which may need its block.
func TestBlocksDoNotWaitForScans(t *testing.T) {
	f := newFakeTar(samples(t, 50, 10*testBlock))
	f.hold = make(chan struct{})
	l := startCache(t, f, nil)
	done := make(chan struct{})
	go func() {
		defer close(done)
		wantIndex(t, l, f)
	}()
	<-f.waiting // the scan is blocked
	for _, b := range f.blocks() {
		f.arrive(l, b)
	}
	close(f.hold)
	<-done
}

func TestMemoryIsBounded(t *testing.T) {
	f := newFakeTar(samples(t, 200, 100))
	l := startCache(t, f, func(c *Config) { c.MemoryBytes = 3 * scan(t, f.b).Bytes() })
	for i := range 3 * maxPartials {
		obj := f.object()
		obj.ETag = fmt.Sprint(i)
		l.Observe(obj, obj.ID(), 0, f.b[:testBlock])
		l.Observe(obj, obj.ID(), 2*testBlock, f.b[2*testBlock:3*testBlock]) // out of order
		l.partials.mu.Lock()
		n := len(l.partials.all)
		l.partials.mu.Unlock()
		if n > maxPartials+maxReady+1 { // queued entries are not evicted
			t.Fatalf("%d partial indexes", n)
		}
		if i < 10 {
			if _, err := l.Index(t.Context(), obj); err != nil {
				t.Fatal(err)
			}
		}
	}
	if l.bytes > l.cfg.MemoryBytes || l.memory.Len() != len(l.byID) || l.memory.Len() == 0 {
		t.Errorf("%d bytes in %d indexes", l.bytes, l.memory.Len())
	}
	l.partials.mu.Lock()
	defer l.partials.mu.Unlock()
	if l.partials.bytes < 0 || l.partials.bytes > maxPartialBytes {
		t.Errorf("%d bytes in partial indexes", l.partials.bytes)
	}
}
