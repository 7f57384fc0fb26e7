package cache

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestReadAtEdges(t *testing.T) {
	r := newFixture(t, 8, nil)
	defer r.shutdown(t)
	obj, data := r.put("k", 2*512<<10+100)
	f := r.open(t, obj)
	defer f.Close()
	wantRead(t, f, data, 0, len(data))
	wantRead(t, f, data, 512<<10-1, 2)
	wantRead(t, f, data, len(data)-1, 1)

	p := make([]byte, 200)
	if n, err := f.ReadAt(t.Context(), p, obj.Size-50); n != 50 || err != io.EOF {
		t.Errorf("read past the end: got %d, %v; want 50, EOF", n, err)
	}
	if !bytes.Equal(p[:50], data[len(data)-50:]) {
		t.Error("over the end: wrong data")
	}
	for _, off := range []int64{obj.Size, obj.Size + 1} {
		if n, err := f.ReadAt(t.Context(), p, off); n != 0 || err != io.EOF {
			t.Errorf("at %d: got %d, %v; want 0, EOF", off, n, err)
		}
	}
	if n, err := f.ReadAt(t.Context(), nil, 0); n != 0 || err != nil {
		t.Errorf("no bytes: got %d, %v", n, err)
	}
	if _, err := f.ReadAt(t.Context(), p, -1); err == nil || err == io.EOF {
		t.Errorf("at -1: got %v", err)
	}
	if got := f.CachedBytes(); got != obj.Size {
		t.Errorf("cached bytes: got %d, want %d", got, obj.Size)
	}

	empty, _ := r.put("empty", 0)
	e := r.open(t, empty)
	defer e.Close()
	if n, err := e.ReadAt(t.Context(), p, 0); n != 0 || err != io.EOF {
		t.Errorf("empty object: got %d, %v", n, err)
	}
}

func TestConcurrentRequestsShareFetches(t *testing.T) {
	for _, mode := range []string{"disk", "full disk", "no disk"} {
		t.Run(mode, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t, 64, func(c *Config) {
					if mode == "no disk" {
						c.Disk = nil
					}
				})
				defer r.shutdown(t)
				r.tier.full = mode == "full disk"
				obj, data := r.put("k", 3*512<<10)
				gate := r.origin.Hold(objstore.OpGet)
				var wg sync.WaitGroup
				for i := range 30 {
					wg.Go(func() {
						f := r.open(t, obj)
						defer f.Close()
						wantRead(t, f, data, i%7*1000, 512<<10)
					})
				}
				for i := range 10 {
					wg.Go(func() {
						req := chunk.Request{Object: obj, ID: obj.ID(), Span: chunk.Span{First: 0, Count: 8}, Level: readerLevel, From: string(rune('a' + i))}
						got, err := r.collect(t.Context(), req)
						if err != nil || len(got) != 8 {
							t.Errorf("serve: %d blocks, %v", len(got), err)
						}
					})
				}
				synctest.Wait()
				gate.Open()
				wg.Wait()
				if got, want := r.origin.Bytes(), int64(9*block); got != want {
					t.Errorf("origin bytes: got %d, want %d, each block once", got, want)
				}
			})
		})
	}
}

func TestRandomReadsFetchOnlyTheirBlocks(t *testing.T) {
	r := newFixture(t, 8, nil)
	defer r.shutdown(t)
	obj, data := r.put("k", 64*512<<10)
	f := r.open(t, obj)
	defer f.Close()
	for _, chunkIndex := range []int{50, 3, 40, 11, 60} {
		wantRead(t, f, data, chunkIndex*512<<10+5000, 4096)
	}
	if got := r.origin.Bytes(); got != 5*block {
		t.Errorf("five random reads: origin bytes %d, want one block each", got)
	}
}

func TestSmallReadsVerifyBlockOnce(t *testing.T) {
	r := newFixture(t, 8, nil)
	defer r.shutdown(t)
	obj, data := r.put("k", 512<<10)
	f := r.open(t, obj)
	defer f.Close()
	wantRead(t, f, data, 0, len(data))
	r.moveToDisk(f)
	file := r.tier.files[obj.ID()]
	file.reads = 0
	for off := 0; off+10240 <= len(data); off += 10240 {
		wantRead(t, f, data, off, 10240)
	}
	if file.reads > 8 {
		t.Errorf("reads of the tier: got %d, want one for each of 8 blocks", file.reads)
	}
}

func TestLocalReadsDoNotAllocate(t *testing.T) {
	r := newFixture(t, 8, nil)
	defer r.shutdown(t)
	obj, data := r.put("k", 512<<10)
	f := r.open(t, obj)
	defer f.Close()
	wantRead(t, f, data, 0, len(data))
	r.moveToDisk(f)
	ctx := context.Background()
	step, whole := make([]byte, 10240), make([]byte, 4*block)
	wantRead(t, f, data, 10240, 10240)
	for name, p := range map[string][]byte{"step": step, "whole": whole} {
		off := int64(0)
		if name == "step" {
			off = 10240
		}
		if n := testing.AllocsPerRun(100, func() {
			if _, err := f.ReadAt(ctx, p, off); err != nil {
				t.Error(err)
			}
		}); n != 0 {
			t.Errorf("%s: %v allocations a read", name, n)
		}
	}
}

func TestDamagedAndUnreadableBlocksAreFetchedAgain(t *testing.T) {
	r := newFixture(t, 8, nil)
	defer r.shutdown(t)
	obj, data := r.put("k", 512<<10)
	f := r.open(t, obj)
	defer f.Close()
	wantRead(t, f, data, 0, len(data))
	r.moveToDisk(f)
	r.tier.corrupt(obj.ID(), 3)
	r.origin.ResetCounts()
	wantRead(t, f, data, 0, len(data))
	if got := r.origin.Bytes(); got != block {
		t.Errorf("after corrupt of one block: origin bytes %d, want %d", got, block)
	}
	if got := r.Stats().CorruptBlocks.Load(); got != 1 {
		t.Errorf("corrupt blocks: got %d, want 1", got)
	}

	r.moveToDisk(f)
	r.tier.unreadable = func(b uint32) bool { return b == 5 }
	r.origin.ResetCounts()
	wantRead(t, f, data, 0, len(data))
	wantRead(t, f, data, 5*block, 100)
	if got := r.origin.Bytes(); got != block {
		t.Errorf("with one block unreadable: origin bytes %d, want %d", got, block)
	}
	if got := r.Stats().DiskErrors.Load(); got != 1 {
		t.Errorf("disk errors: got %d, want 1", got)
	}

	r.tier.corrupt(obj.ID(), 6)
	r.Suspect(obj.ID(), 6)
	if r.tier.files[obj.ID()].Has(6) {
		t.Error("a damaged block is present after Suspect")
	}
	r.Suspect(chunk.ObjectID{1}, 0) // unknown objects are ignored
}

func TestFailedDiskIsBypassed(t *testing.T) {
	r := newFixture(t, 8, nil)
	defer r.shutdown(t)
	r.tier.noAcquire = true
	obj, data := r.put("k", 512<<10)
	f := r.open(t, obj)
	defer f.Close()
	wantRead(t, f, data, 100, 300000)
	if _, ok := f.Backing(); ok || f.CachedBytes() != 0 {
		t.Error("a file without a tier has a backing file or cached bytes")
	}
}

func TestReadLate(t *testing.T) {
	for _, mode := range []string{"disk", "full disk"} {
		t.Run(mode, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t, 64, nil)
				defer r.shutdown(t)
				r.tier.full = mode != "disk"
				obj, data := r.put("k", 2*512<<10)
				f := r.open(t, obj)
				defer f.Close()
				gate := r.origin.Hold(objstore.OpGet)
				taken := make(chan struct{})
				buf := make([]byte, len(data))
				done := make(chan error)
				go func() {
					n, err := f.ReadLate(t.Context(), 1000, len(data), func() ([]byte, error) {
						close(taken)
						return buf, nil
					}, nil)
					if n != len(data)-1000 {
						t.Errorf("got %d bytes", n)
					}
					done <- err
				}()
				synctest.Wait()
				select {
				case <-taken:
					t.Error("take called before data arrived")
				default:
				}
				gate.Open()
				if err := <-done; err != io.EOF {
					t.Errorf("got %v, want EOF", err)
				}
				if !bytes.Equal(buf[:len(data)-1000], data[1000:]) {
					t.Error("wrong data")
				}

				// Awaited blocks count as origin reads although they were cached before take was
				// called.
				if got := r.Stats().ReadBytes[FromOrigin].Load(); got < 512<<10-1000 {
					t.Errorf("bytes counted as from the origin: got %d", got)
				}

				no := errors.New("no buffer")
				if _, err := f.ReadLate(t.Context(), 0, 10, func() ([]byte, error) { return nil, no }, nil); !errors.Is(err, no) {
					t.Errorf("callback error: got %v", err)
				}
			})
		})
	}
}

// Only one of several concurrent readers of a block counts as reading from the origin.
func TestOriginBytesAreCountedOnce(t *testing.T) {
	for _, late := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 8, nil)
			defer r.shutdown(t)
			obj, data := r.put("k", 512<<10)
			gate := r.origin.Hold(objstore.OpGet)
			var wg sync.WaitGroup
			const readers = 5
			for range readers {
				wg.Go(func() {
					f := r.open(t, obj)
					defer f.Close()
					if !late {
						wantRead(t, f, data, 0, len(data))
						return
					}
					buf := make([]byte, len(data))
					if _, err := f.ReadLate(t.Context(), 0, len(buf), func() ([]byte, error) { return buf, nil }, nil); err != nil || !bytes.Equal(buf, data) {
						t.Errorf("read late: %v, or wrong data", err)
					}
				})
			}
			synctest.Wait()
			gate.Open()
			wg.Wait()
			var all int64
			for _, from := range Sources() {
				all += r.Stats().ReadBytes[from].Load()
			}
			if got := r.Stats().ReadBytes[FromOrigin].Load(); got != obj.Size || all != readers*obj.Size {
				t.Errorf("late %v: readers got %d bytes from the origin and %d in all; want %d and %d", late, got, all, obj.Size, readers*obj.Size)
			}
		})
	}
}

func TestOwnershipIsPassedToTier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		owns := true
		r := newFixture(t, 8, func(c *Config) {
			c.OwnsPart = func(chunk.Object, chunk.ObjectID) bool { return owns }
		})
		defer r.shutdown(t)
		obj, data := r.put("k", 3*512<<10)
		for _, owns = range []bool{true, false, true} { // ownership may change between opens
			f := r.open(t, obj)
			wantRead(t, f, data, 0, len(data))
			f.Close()
			synctest.Wait() // wait for the object to be released
			if got := r.tier.owned[obj.ID()]; got != owns {
				t.Errorf("Acquire got owned = %v, want %v", got, owns)
			}
		}
	})
}

// testSparePages replaces a number that depends on the machine.
const testSparePages = 32

func TestSmallReadsFromDiskKeepOnlyRecentBlocks(t *testing.T) {
	const blocks = 3 * testSparePages
	for _, inPlace := range []bool{false, true} {
		r := newFixture(t, 4*blocks, nil)
		r.pages.spares = make([]*page, testSparePages)
		obj, data := r.put("k", blocks*block)
		f := r.open(t, obj)
		wantRead(t, f, data, 0, len(data))
		r.moveToDisk(f)
		for b := range blocks {
			if !inPlace {
				wantRead(t, f, data, b*block, 100)
				continue
			}
			take := func() ([]byte, error) { return nil, errDisk }
			if _, err := f.ReadLate(t.Context(), int64(b*block), 100, take, func([][]byte) {}); err != nil {
				t.Fatal(err)
			}
		}
		for b := range uint32(blocks) {
			if got, want := r.pages.has(pageKey{f.obj.id, b}), b >= blocks-testSparePages; got != want {
				t.Fatalf("in place %v: block %d in memory = %v, want %v", inPlace, b, got, want)
			}
		}
		f.Close()
		r.shutdown(t)
	}
}

func TestSmallColdReadsKeepOnlyRecentBlocks(t *testing.T) {
	const blocks = 3 * testSparePages
	r := newFixture(t, 4*blocks, nil)
	r.pages.spares = make([]*page, testSparePages)
	defer r.shutdown(t)
	obj, _ := r.put("k", blocks*block)
	f := r.open(t, obj)
	defer f.Close()
	take := func() ([]byte, error) { return nil, errDisk }
	for b := range int64(blocks) {
		if _, err := f.ReadLate(t.Context(), b*block, 100, take, func([][]byte) {}); err != nil {
			t.Fatal(err)
		}
		f.obj.disk.flush()
	}
	if r.pages.has(pageKey{f.obj.id, 0}) {
		t.Error("the oldest block is still in memory")
	}
}

// The work does not depend on the size of the range. Otherwise this test would take hours.
func TestDropTransientOfHugeObject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 64, nil)
		defer r.shutdown(t)
		obj, data := r.put("k", 100)
		f := r.open(t, obj)
		defer f.Close()
		for b := range uint32(4) {
			p := r.pages.add(f.obj, chunk.Block{Index: b, Data: data})
			p.transient.Store(b != 2)
			r.pages.unref(p)
		}
		for range 1000 {
			r.pages.dropTransient(chunk.ObjectID{}, 0, 1<<30)
			r.pages.dropTransient(f.obj.id, 1, 1<<30)
		}
		for b, want := range []bool{true, false, true, false} {
			if got := r.pages.has(pageKey{f.obj.id, uint32(b)}); got != want {
				t.Errorf("block %d is in memory: %t, want %t", b, got, want)
			}
		}
	})
}
