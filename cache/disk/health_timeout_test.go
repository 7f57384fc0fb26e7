package disk

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/mem"
)

// eventually waits until cond is true.
func eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for deadline := time.Now().Add(20 * time.Second); !cond(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("not within 20 s: %s", what)
		}
	}
}

// SEMANTICS K6: If a cache disk is broken, full or unresponsive, even at startup, the daemon still serves every read,
// only more slowly. Passthrough reads (B5) can fail or hang, but once the node notices the failure, newly opened files
// no longer use passthrough.
//
// Calls to a hung disk time out and leak bounded resources, and the disk recovers afterwards.
func TestHangingDisk(t *testing.T) {
	var hanging atomic.Bool
	free := make(chan struct{})
	cfg := testConfig(t.TempDir())
	cfg.CallTimeout = 100 * time.Millisecond
	cfg.FS = &faultFS{FS: OS{}, hang: func(int, string) {
		if hanging.Load() {
			<-free
		}
	}}
	d := openDir(t, cfg)
	c, fresh := newContent("k", 8*testBlock), newContent("fresh", testBlock)
	c.store(t, d)
	f := c.acquire(t, d)
	defer f.Release()
	g := fresh.acquire(t, d)
	defer g.Release()

	hanging.Store(true)
	began := time.Now()
	var wg sync.WaitGroup
	for range 32 {
		wg.Go(func() {
			p := make([]byte, len(c.data))
			for range 10 {
				if _, err := f.ReadAt(p, 0); err == nil {
					t.Error("read from a hung disk succeeded")
				}
				if err := g.Put(fresh.block(small, 0)); !errors.Is(err, ErrNotAdmitted) {
					t.Errorf("put: %v", err)
				}
			}
		})
	}
	wg.Wait()
	// Only the first calls wait for the timeout.
	if took := time.Since(began); took > 3*time.Second {
		t.Errorf("640 calls took %v", took)
	}
	began = time.Now()
	p := make([]byte, len(c.data))
	for range 100 {
		_, _ = f.ReadAt(p, 0)
		_, _ = f.ReadAt(p[:10], 5)
	}
	if took := time.Since(began); took > time.Second {
		t.Errorf("200 reads after the hang was detected took %v", took)
	}
	if d.State() != Down {
		t.Errorf("the disk is %v", d.State())
	}
	if n := d.timeouts.hung.Load(); n == 0 || n > maxCalls {
		t.Errorf("%d calls were abandoned", n)
	}
	other, err := d.fs.OpenFile(d.store.path(lockName), 0, 0)
	if err == nil {
		t.Error("open on a hung disk succeeded")
		other.Close()
	}
	var closed atomic.Bool
	if err := d.timeouts.wrap(&closeRecorder{closed: &closed}).Close(); !errors.Is(err, ErrHung) {
		t.Errorf("close: %v", err)
	}
	eventually(t, "file to be closed while the disk is hung", closed.Load)
	if !f.Complete() {
		t.Error("blocks of a disk that hangs were reported as damaged")
	}

	hanging.Store(false)
	close(free)
	eventually(t, "all calls to return", func() bool { return d.timeouts.hung.Load() == 0 && d.timeouts.buffers.InUse() == 0 })
	eventually(t, "a probe succeeds", func() bool { d.probe(); return d.State() != Down })
	if _, err := f.ReadAt(p, 0); err != nil || !bytes.Equal(p, c.data) {
		t.Errorf("read afterwards: %v", err)
	}
	if err := g.Put(fresh.block(small, 0)); err != nil {
		t.Errorf("put afterwards: %v", err)
	}
}

// closeRecorder records that it was closed.
type closeRecorder struct {
	FSFile
	closed *atomic.Bool
}

func (c *closeRecorder) Close() error { c.closed.Store(true); return nil }

// TestEveryCallHangs hangs each call in turn, alone and with all later calls. Blocks must end up
// correct or absent.
func TestEveryCallHangs(t *testing.T) {
	objects := threeContents()
	count := &faultFS{FS: OS{}}
	cfg := testConfig(t.TempDir())
	cfg.FS = count
	if n := workload(t, cfg, objects); n != 1 { // the byte that was flipped
		t.Fatalf("%d failures without a fault", n)
	}
	for _, forever := range []bool{false, true} {
		t.Run(fmt.Sprint("forever=", forever), func(t *testing.T) {
			t.Parallel()
			for k := 1; k <= count.calls; k += 3 {
				free := make(chan struct{})
				var hung atomic.Int32
				cfg := testConfig(memoryDir(t))
				cfg.CallTimeout = 20 * time.Millisecond
				cfg.FS = &faultFS{FS: OS{}, hang: func(call int, _ string) {
					if call == k || (forever && call > k) {
						hung.Add(1)
						defer hung.Add(-1)
						<-free
					}
				}}
				hangingWorkload(t, cfg, objects)
				close(free)
				eventually(t, "all calls to return", func() bool { return hung.Load() == 0 })
				if t.Failed() {
					t.Fatalf("call %d", k)
				}
			}
		})
	}
}

// hangingWorkload stores and reads, accepting errors but not wrong data.
func hangingWorkload(t *testing.T, cfg Config, objects []content) {
	t.Helper()
	d, err := Open(cfg)
	if err != nil {
		return
	}
	for range 2 {
		for _, c := range objects {
			f, err := d.Acquire(c.obj, c.id, true)
			if err != nil {
				continue
			}
			for b := range f.Blocks() {
				want := c.block(small, b)
				_ = f.Put(want)
				p := make([]byte, len(want.Data))
				if n, err := f.ReadAt(p, int64(b)*small.BlockBytes); err == nil && !bytes.Equal(p[:n], want.Data) {
					t.Errorf("block %d of %s: wrong bytes", b, c.obj.Key)
				}
			}
			f.Release()
		}
	}
	_, _ = d.reclaimer.evict(victim(objects[1].id))
	_ = d.Close()
}

func BenchmarkReadBlock(b *testing.B) {
	for _, timeout := range []bool{false, true} {
		b.Run(fmt.Sprint("timeout=", timeout), func(b *testing.B) {
			cfg := testConfig(b.TempDir())
			if timeout {
				cfg.CallTimeout = time.Minute
			}
			d := openDir(b, cfg)
			c := newContent("k", 64*testBlock)
			c.store(b, d)
			f := c.acquire(b, d)
			defer f.Release()
			p := make([]byte, 4*testBlock)
			b.SetBytes(int64(len(p)))
			for i := 0; b.Loop(); i++ {
				if _, err := f.ReadAt(p, int64(i%16)*int64(len(p))); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// A stalledFile delays writes until resume is closed, and then reports their first byte.
type stalledFile struct {
	FSFile
	resume  chan struct{}
	written chan byte
}

func (f stalledFile) WriteAt(p []byte, _ int64) (int, error) {
	<-f.resume
	f.written <- p[0]
	return len(p), nil
}

// An abandoned write stores its own data after the caller has released the buffer, and a hung disk
// holds only its share of the arena.
func TestAbandonedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, share, writes = 64 << 10, 2, 3
		arena, err := mem.New(size, share*retainDivisor*size)
		g, err2 := newTimeoutFS(OS{}, time.Second, arena, size, nil)
		if err := errors.Join(err, err2); err != nil {
			t.Fatal(err)
		}
		file := stalledFile{resume: make(chan struct{}), written: make(chan byte, writes)}
		for i := range writes {
			buf := arena.TryGet()
			buf[0] = 1 << i
			if _, err := g.wrap(file).WriteAt(buf, 0); !errors.Is(err, ErrHung) {
				t.Errorf("WriteAt = %v, want ErrHung", err)
			}
			arena.Put(buf)
		}
		if n := arena.InUse(); n != share {
			t.Errorf("hung writes hold %d buffers, want %d", n, share)
		}
		close(file.resume)
		var got byte
		for range writes {
			got |= <-file.written
		}
		if got != 0b111 {
			t.Errorf("union of the written bytes = %03b, want 111", got)
		}
		synctest.Wait()
		if err := errors.Join(arena.Close(), g.close()); err != nil {
			t.Error(err)
		}
	})
}

// A stalledDir returns from Names when resume is closed.
type stalledDir struct {
	FSFile
	resume, closed chan struct{}
}

func (d stalledDir) Names(int) ([]string, error) {
	<-d.resume
	return nil, nil
}

func (d stalledDir) Close() error {
	d.closed <- struct{}{}
	return nil
}

func TestDirectoryIsNotClosedDuringAHungListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, err := newTimeoutFS(OS{}, time.Second, nil, testBlock, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer g.close()
		dir := stalledDir{resume: make(chan struct{}), closed: make(chan struct{}, 1)}
		f := g.wrap(dir)
		f.Names(1)
		if err := f.Close(); len(dir.closed) > 0 {
			t.Errorf("the directory was closed during the listing: %v", err)
		}
		close(dir.resume)
		<-dir.closed
		synctest.Wait()
	})
}
