package mem

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func newArena(t testing.TB, bufBytes int, totalBytes int64) *Arena {
	t.Helper()
	a, err := New(bufBytes, totalBytes)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := a.Close(); err != nil {
			t.Error(err)
		}
	})
	return a
}

func TestSizes(t *testing.T) {
	for _, tt := range []struct {
		buf, want int
		total     int64
		buffers   int
	}{
		{4096, 4096, 10 * 4096, 10},
		{4096, 4096, 10*4096 + 4095, 10},
		{5000, 8192, 10 * 8192, 10},
		{1 << 20, 1 << 20, 0, MinBuffers},
	} {
		a := newArena(t, tt.buf, tt.total)
		if a.BufBytes() != tt.want || a.Buffers() != tt.buffers {
			t.Errorf("New(%d, %d): %d buffers of %d", tt.buf, tt.total, a.Buffers(), a.BufBytes())
		}
	}
	for _, bad := range [][2]int64{{0, 100}, {-1, 100}, {4096, -1}} {
		if a, err := New(int(bad[0]), bad[1]); err == nil {
			a.Close()
			t.Errorf("New(%d, %d) succeeded", bad[0], bad[1])
		}
	}
}

func TestBuffersDoNotOverlap(t *testing.T) {
	a := newArena(t, 4096, 8*4096)
	var all [][]byte
	for i := range 8 {
		b := a.TryGet()
		if len(b) != 4096 || cap(b) != 4096 {
			t.Fatalf("buffer of %d, capacity %d", len(b), cap(b))
		}
		for j := range b {
			b[j] = byte(i)
		}
		all = append(all, b)
	}
	if a.TryGet() != nil || a.InUse() != 8 {
		t.Fatalf("%d buffers in use and TryGet succeeded; want 8 and nil", a.InUse())
	}
	for i, b := range all {
		if b[0] != byte(i) || b[4095] != byte(i) {
			t.Fatalf("buffer %d was overwritten", i)
		}
		a.Put(b[:10]) // a prefix identifies the buffer
	}
	if a.InUse() != 0 {
		t.Fatalf("%d buffers in use", a.InUse())
	}
}

func TestRetain(t *testing.T) {
	a := newArena(t, 4096, 0)
	b := a.TryGet()
	if a.Retain(b[1:]) || a.Retain(make([]byte, 1)) || !a.Retain(b[:1]) {
		t.Fatal("Retain must accept exactly the prefixes of allocated buffers")
	}
	a.Put(b)
	if a.InUse() != 1 {
		t.Error("buffer freed while retained")
	}
	a.Put(b)
	if a.Retain(b) {
		t.Error("Retain accepted a free buffer")
	}
}

func TestGetWaitsInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newArena(t, 4096, 4*4096)
		defer a.Put(a.TryGet())
		defer a.Put(a.TryGet())
		first, second := a.TryGet(), a.TryGet()
		var mu sync.Mutex
		var order []int
		var wg sync.WaitGroup
		for i := range 5 {
			wg.Go(func() {
				b, err := a.Get(t.Context())
				if err != nil {
					t.Error(err)
					return
				}
				mu.Lock()
				order = append(order, i)
				mu.Unlock()
				a.Put(b)
			})
			synctest.Wait()
		}
		a.Put(first)
		wg.Wait()
		for i, got := range order {
			if i != got {
				t.Fatalf("served in the order %v", order)
			}
		}
		a.Put(second)
	})
}

func TestGetHonorsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newArena(t, 4096, 4*4096)
		defer a.Put(a.TryGet())
		defer a.Put(a.TryGet())
		first, second := a.TryGet(), a.TryGet()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := a.Get(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Get: %v", err)
		}
		if len(a.waiters) != 0 {
			t.Error("still in the queue")
		}
		a.Put(first)
		a.Put(second)
	})
}

func TestPutPanics(t *testing.T) {
	a := newArena(t, 4096, 4*4096)
	b := a.TryGet()
	a.Put(b)
	for name, buf := range map[string][]byte{
		"twice": b, "foreign": make([]byte, 4096), "within": b[1:], "nil": nil,
	} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("no panic: %s", name)
				}
			}()
			a.Put(buf)
		}()
	}
}

func TestCloseFailsWhileInUse(t *testing.T) {
	a, err := New(4096, 0)
	if err != nil {
		t.Fatal(err)
	}
	b := a.TryGet()
	if err := a.Close(); !errors.Is(err, ErrInUse) {
		t.Fatalf("Close: %v", err)
	}
	b[0] = 1
	a.Put(b)
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Get(t.Context()); !errors.Is(err, ErrClosed) || a.TryGet() != nil {
		t.Fatalf("Get after Close: %v", err)
	}
}

func TestConcurrentUse(t *testing.T) {
	a := newArena(t, 4096, 4*4096)
	var wg sync.WaitGroup
	for w := range 8 {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(1, uint64(w)))
			for range 500 {
				var b []byte
				switch rng.IntN(4) {
				case 1:
					b = a.TryGet()
				case 2:
					ctx, cancel := context.WithTimeout(t.Context(), time.Duration(rng.IntN(50))*time.Microsecond)
					b, _ = a.Get(ctx)
					cancel()
				default:
					b, _ = a.Get(t.Context())
				}
				if b == nil {
					continue
				}
				b[0], b[4095] = byte(w), byte(w)
				if b[0] != byte(w) || b[4095] != byte(w) {
					t.Error("two owners")
				}
				a.Put(b)
			}
		})
	}
	wg.Wait()
	if a.InUse() != 0 || len(a.waiters) != 0 {
		t.Errorf("%d in use, %d waiting", a.InUse(), len(a.waiters))
	}
}

func TestGetAllocatesNothing(t *testing.T) {
	a := newArena(t, 4096, 0)
	if n := testing.AllocsPerRun(100, func() {
		b, _ := a.Get(context.Background())
		a.Put(b)
	}); n != 0 {
		t.Errorf("Get and Put allocate %v times", n)
	}
}
