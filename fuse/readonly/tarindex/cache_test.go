package tarindex

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var discard = slog.New(slog.DiscardHandler)

const testBlock = 4096

// fakeTar is a partly cached Source.
type fakeTar struct {
	b []byte

	mu      sync.Mutex
	held    map[int64]bool
	fetched map[int64]bool
	err     error
	hold    chan struct{} // if not nil, blocks reads
	waiting chan struct{} // signaled by each blocked read
	open    int
}

func newFakeTar(b []byte) *fakeTar {
	return &fakeTar{b: b, held: map[int64]bool{}, fetched: map[int64]bool{}, waiting: make(chan struct{}, 100)}
}

func (f *fakeTar) Open(chunk.Object) (Source, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.open++
	return f, nil
}

func (f *fakeTar) Close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.open--
}

func (f *fakeTar) Prefetch(int64, int64) {}

func (f *fakeTar) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	f.mu.Lock()
	err, hold := f.err, f.hold
	for at := off / testBlock; at*testBlock < off+int64(len(p)); at++ {
		f.fetched[at] = true
	}
	f.mu.Unlock()
	if hold != nil {
		f.waiting <- struct{}{}
		select {
		case <-hold:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
	if err != nil {
		return 0, err
	}
	return copy(p, f.b[off:]), nil
}

func (f *fakeTar) ReadCached(p []byte, off int64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for at := off / testBlock; at*testBlock < off+int64(len(p)); at++ {
		if !f.held[at] {
			return false
		}
	}
	copy(p, f.b[off:])
	return true
}

func (f *fakeTar) object() chunk.Object {
	return chunk.Object{Origin: "https://s3.test", Bucket: "b", Key: "d/x.tar", ETag: fmt.Sprint(len(f.b)), Size: int64(len(f.b))}
}

// arrive passes a block to Observe.
func (f *fakeTar) arrive(l *Cache, block int64) {
	off := block * testBlock
	l.Observe(f.object(), f.object().ID(), off, f.b[off:min(off+testBlock, int64(len(f.b)))])
}

func (f *fakeTar) blocks() (all []int64) {
	for i := range (int64(len(f.b)) + testBlock - 1) / testBlock {
		all = append(all, i)
	}
	return all
}

// startCache runs a Cache until the test ends.
func startCache(t *testing.T, f *fakeTar, change func(*Config)) *Cache {
	t.Helper()
	cfg := Config{Open: f.Open, BlockBytes: testBlock, DirBytes: 1 << 20}
	if change != nil {
		change(&cfg)
	}
	l := NewCache(cfg)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- l.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
		l.Close()
		if f.open != 0 {
			t.Errorf("%d sources are open", f.open)
		}
	})
	return l
}

// settle waits until Run is idle.
func settle(t *testing.T, l *Cache, ok func() bool) {
	t.Helper()
	for !ok() {
		if t.Context().Err() != nil {
			t.Fatal("test timed out")
		}
		runtime.Gosched()
	}
}

func samples(t *testing.T, n int, size int64) []byte {
	var hs []tar.Header
	for i := range n {
		hs = append(hs, tar.Header{Name: fmt.Sprintf("%05d.bin", i), Size: size})
	}
	return makeTar(t, hs...)
}

func wantIndex(t *testing.T, l *Cache, f *fakeTar) {
	t.Helper()
	x, err := l.Index(t.Context(), f.object())
	if err != nil {
		t.Fatal(err)
	}
	if want := encode(scan(t, f.b), chunk.ObjectID{}); !bytes.Equal(encode(x, chunk.ObjectID{}), want) {
		t.Error("index does not match the tar")
	}
}

// A scan reads only headers and resumes where streaming stopped.
func TestScanReadsHeadersOnly(t *testing.T) {
	f := newFakeTar(samples(t, 50, 10*testBlock))
	l := startCache(t, f, nil)
	for b := range int64(200) {
		f.arrive(l, b)
	}
	wantIndex(t, l, f)
	if n := len(f.fetched); n == 0 || n > 35 { // one block per header after the 200th
		t.Errorf("%d of %d blocks were fetched", n, len(f.blocks()))
	}
	for b := range f.fetched {
		if b < 199 {
			t.Errorf("block %d was fetched, although it was streamed", b)
		}
	}
}

// An index survives a restart. A corrupt index is rebuilt.
func TestIndexSurvivesARestart(t *testing.T) {
	f := newFakeTar(samples(t, 20, 5000))
	dir := filepath.Join(t.TempDir(), "tars")
	var reserved int64
	var mu sync.Mutex
	keep := func(c *Config) {
		c.Dir, c.Reserve = dir, func(n int64) bool {
			mu.Lock()
			defer mu.Unlock()
			reserved += n
			return true
		}
	}
	file := filepath.Join(dir, f.object().ID().String()+suffix)
	var whole []byte
	t.Run("made", func(t *testing.T) {
		l := startCache(t, f, keep)
		wantIndex(t, l, f)
		if l.stats.Scanned.Load() != 1 || reserved != fileUnit {
			t.Errorf("%d scans, %d bytes reserved", l.stats.Scanned.Load(), reserved)
		}
		var err error
		if whole, err = os.ReadFile(file); err != nil {
			t.Fatal(err)
		}
	})
	t.Run("loaded", func(t *testing.T) {
		f.fetched = map[int64]bool{}
		l := startCache(t, f, keep)
		wantIndex(t, l, f)
		if l.stats.Loaded.Load() != 1 || len(f.fetched) != 0 {
			t.Errorf("%d loaded, %d blocks fetched", l.stats.Loaded.Load(), len(f.fetched))
		}
	})
	for name, damage := range map[string]func() []byte{
		"flipped": func() []byte { return flip(whole, len(whole)/2) }, "cut": func() []byte { return whole[:len(whole)-7] },
		"empty": func() []byte { return nil }, "another's": func() []byte { return flip(whole, len(magic)) },
	} {
		t.Run(name, func(t *testing.T) {
			if err := os.WriteFile(file, damage(), 0o600); err != nil {
				t.Fatal(err)
			}
			l := startCache(t, f, keep)
			wantIndex(t, l, f)
			if l.stats.Damaged.Load() != 1 || l.stats.Scanned.Load() != 1 {
				t.Errorf("%d damaged, %d scans", l.stats.Damaged.Load(), l.stats.Scanned.Load())
			}
			if now, err := os.ReadFile(file); err != nil || !bytes.Equal(now, whole) {
				t.Errorf("index file was not repaired: %v", err)
			}
		})
	}
}

func flip(b []byte, at int) []byte {
	b = slices.Clone(b)
	b[at] ^= 4
	return b
}

func TestStoreIsBounded(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "tars")
	s := newStore(Config{Dir: dir, DirBytes: 10 * fileUnit, DiskTimeout: DefaultDiskTimeout, Logger: discard}, new(Stats))
	for i := range 100 {
		s.save(chunk.ObjectID{byte(i)}, make([]byte, 100))
		files, err := os.ReadDir(dir)
		if err != nil || len(files) > 10 || len(files) != len(s.files) || s.sum != int64(len(files))*fileUnit {
			t.Fatalf("%d files, %d counted, %d bytes, %v", len(files), len(s.files), s.sum, err)
		}
	}
	again := newStore(Config{Dir: dir, DirBytes: 3 * fileUnit, DiskTimeout: DefaultDiskTimeout, Logger: discard}, new(Stats))
	again.loadDir()
	if files, _ := os.ReadDir(dir); len(files) > 3 || again.sum != int64(len(files))*fileUnit {
		t.Errorf("after lowering the limit: %d files, %d bytes", len(files), again.sum)
	}
	full := newStore(Config{Dir: t.TempDir(), DirBytes: 1 << 20, DiskTimeout: DefaultDiskTimeout, Logger: discard, Reserve: func(int64) bool { return false }}, new(Stats))
	full.save(chunk.ObjectID{1}, make([]byte, 100))
	if files, _ := os.ReadDir(full.dir); len(files) != 0 {
		t.Errorf("stored %d files on a full disk", len(files))
	}
}

// Only the first operation on a hung disk waits.
func TestHungDisk(t *testing.T) {
	s := newStore(Config{Dir: t.TempDir(), DirBytes: 1 << 20, DiskTimeout: 1, Logger: discard}, new(Stats))
	release, back := make(chan struct{}), make(chan struct{})
	if s.withTimeout(func() error { defer close(back); <-release; return nil }) {
		t.Fatal("a hung operation reported success")
	}
	if s.load(chunk.ObjectID{1}, 1) != nil || s.withTimeout(func() error { t.Error("operation ran on a hung disk"); return nil }) {
		t.Error("the disk is not marked as hung")
	}
	close(release)
	<-back
	s.timeout = DefaultDiskTimeout
	for !s.withTimeout(func() error { return nil }) { // until the store detects the recovery
	}
}

// An invalid response from the owner falls back to a scan.
func TestFetchFromOwner(t *testing.T) {
	f := newFakeTar(samples(t, 20, 5000))
	for _, c := range []struct {
		name   string
		answer func() ([]byte, error)
		asked  int64
	}{
		{"has it", func() ([]byte, error) { return encode(scan(t, f.b), f.object().ID()), nil }, 1},
		{"this node keeps it", func() ([]byte, error) { return nil, chunk.ErrNotCached }, 0},
		{"nonsense", func() ([]byte, error) { return []byte("nonsense"), nil }, 0},
		{"another's", func() ([]byte, error) { return encode(scan(t, f.b), chunk.ObjectID{9}), nil }, 0},
		{"fails", func() ([]byte, error) { return nil, errors.New("no connection") }, 0},
	} {
		l := startCache(t, f, func(cfg *Config) {
			cfg.Fetch = func(context.Context, chunk.Object) ([]byte, error) { return c.answer() }
		})
		wantIndex(t, l, f)
		if got := l.stats.Fetched.Load(); got != c.asked || l.stats.Scanned.Load() != 1-c.asked {
			t.Errorf("%s: %d from peers, %d scans", c.name, got, l.stats.Scanned.Load())
		}
		b, err := l.Encoded(t.Context(), f.object())
		if err != nil || !bytes.Equal(b, encode(scan(t, f.b), f.object().ID())) {
			t.Errorf("%s: encoded: %v", c.name, err)
		}
	}
}

func TestPublishToOwner(t *testing.T) {
	f := newFakeTar(samples(t, 400, 900))
	size := int64(len(f.b))
	for _, c := range []struct {
		name  string
		whole int64 // StripeThreshold
		scans bool
		given bool
	}{
		{"large, streamed", size - 1, false, true},
		{"small, streamed", size, false, false},
		{"scanned", size, true, true},
	} {
		keeper := startCache(t, f, nil)
		gave := make(chan error, 1)
		l := startCache(t, f, func(cfg *Config) {
			cfg.StripeThreshold = c.whole
			cfg.Publish = func(_ context.Context, obj chunk.Object, encoded []byte) error {
				if !keeper.Lacks(obj) {
					t.Errorf("%s: the owner already has the index", c.name)
				}
				gave <- keeper.Keep(obj, encoded)
				return nil
			}
		})
		if c.scans {
			wantIndex(t, l, f)
		} else {
			for _, b := range f.blocks() {
				f.arrive(l, b)
			}
			settle(t, l, func() bool { return l.stats.Streamed.Load() == 1 })
		}
		if c.given {
			if err := <-gave; err != nil {
				t.Error(err)
			}
			wantIndex(t, keeper, f)
		}
		if n := keeper.stats.Received.Load(); (n == 1) != c.given || keeper.stats.Scanned.Load() != 0 || keeper.Lacks(f.object()) == c.given {
			t.Errorf("%s: %d published, %d scans, index missing: %v", c.name, n, keeper.stats.Scanned.Load(), keeper.Lacks(f.object()))
		}
	}
	l := startCache(t, f, nil)
	if err := l.Keep(f.object(), []byte("nonsense")); err == nil || !l.Lacks(f.object()) || l.stats.Damaged.Load() != 1 {
		t.Errorf("an invalid index was stored: %v", err)
	}
}

// A shared scan stops when its last waiter leaves, and resumes later.
func TestScanIsShared(t *testing.T) {
	f := newFakeTar(samples(t, 50, 10*testBlock))
	f.hold = make(chan struct{})
	l := startCache(t, f, nil)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for range 10 {
		wg.Go(func() {
			if _, err := l.Index(ctx, f.object()); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v", err)
			}
		})
	}
	<-f.waiting
	settle(t, l, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, fl := range l.flights {
			return fl.waiters == 10
		}
		return false
	})
	cancel()
	wg.Wait()
	close(f.hold)
	wantIndex(t, l, f)
	if len(f.waiting) > len(f.blocks()) {
		t.Errorf("%d reads", len(f.waiting))
	}
}

func TestErrorsKeepTheirClass(t *testing.T) {
	f := newFakeTar(samples(t, 20, 5000))
	f.err = objstore.ErrPermission
	l := startCache(t, f, nil)
	if _, err := l.Index(t.Context(), f.object()); !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("got %v", err)
	}
	f.err = nil
	wantIndex(t, l, f)
	g := newFakeTar(bytes.Repeat([]byte("no tar "), 1000))
	l = startCache(t, g, nil)
	for range 2 {
		if _, err := l.Index(t.Context(), g.object()); !errors.Is(err, ErrNotTar) {
			t.Errorf("got %v", err)
		}
	}
	if n := l.stats.Scanned.Load(); n != 1 {
		t.Errorf("%d scans of a non-tar file", n)
	}
}
