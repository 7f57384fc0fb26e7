package prefetch

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/budget/budgettest"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	kib, mib = int64(1) << 10, int64(1) << 20
	block    = 256 * kib // the minimum fetch size
)

// fakeFile is a file of zeros between a head and a tail. Prefetches complete instantly.
type fakeFile struct {
	originAllowance int64 // by which RelayRequests exceeds RelayTurns

	size            int64
	head, tail      []byte
	hang            bool           // ReadAt blocks until canceled
	fetched, needed map[int64]bool // by block
	canceled        span
	toRelay         span // of the latest PrefetchRelayed
	misses          int
	prefetches      int // calls that added a block
	relayed         int64
	owned, complete bool
	unshared        bool
	reader          *Reader
}

func (f *fakeFile) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	if f.hang {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	if at := off - (f.size - int64(len(f.tail))); at >= 0 {
		copy(p, f.tail[at:])
	} else if off < int64(len(f.head)) {
		copy(p, f.head[off:])
	}
	return len(p), nil
}

func (f *fakeFile) Prefetch(off, n int64) {
	before := len(f.fetched)
	for b := off / block; b*block < off+n; b++ {
		f.fetched[b] = true
	}
	if len(f.fetched) > before {
		f.prefetches++
	}
}

func (f *fakeFile) PrefetchRelayed(off, n int64) { f.toRelay = span{off: off, n: n} }
func (f *fakeFile) CancelPrefetch(off, n int64)  { f.canceled = span{off: off, n: n} }

func (f *fakeFile) FetchAhead(context.Context, int64, int64, chunk.Priority) error { return nil }
func (f *fakeFile) OnOriginWait(func(int64, time.Time))                            {}

func (f *fakeFile) IsComplete() bool { return f.complete }

// Conditions describes a file that other nodes have cached.
func (f *fakeFile) Conditions() chunk.Conditions {
	return chunk.Conditions{Bandwidth: 1e9, Horizon: 100 * time.Millisecond, RequestBytes: stepBytes, Requests: 64,
		RelayRequests: 32 + f.originAllowance, RelayTurns: 32, RelayedBytes: f.relayed, Owned: f.owned,
		Unshared: f.unshared}
}

func (f *fakeFile) open(t *testing.T, mode Mode, name string) *fakeFile {
	g := &Group{Bytes: 2 << 30, Layouts: budgettest.Memory(128 << 20)}
	g.SetMode(mode)
	f.fetched, f.needed, f.reader = map[int64]bool{}, map[int64]bool{}, g.Open(name, f.size, f)
	t.Cleanup(func() {
		f.reader.Close()
		if !g.Layouts.Charge(128<<20) || g.streams.Load() != 0 {
			t.Error("Close did not release the group's resources")
		}
	})
	return f
}

// read reads a range block by block, skipping blocks that would be in the page cache.
func (f *fakeFile) read(off, n int64) {
	for b := off / block; b*block < off+n; b++ {
		if f.needed[b] {
			continue
		}
		if !f.fetched[b] {
			f.misses++
		}
		f.fetched[b], f.needed[b] = true, true
		f.reader.Read(b*block, min(block, f.size-b*block))
		synctest.Wait()
	}
}

func (f *fakeFile) check(t *testing.T, amplification, missRatio float64) {
	t.Helper()
	n := float64(len(f.needed))
	if a, m := float64(len(f.fetched))/n, float64(f.misses)/n; a > amplification || m > missRatio {
		t.Errorf("amplification %.2f and miss ratio %.3f, want at most %v and %v", a, m, amplification, missRatio)
	}
}

// model returns a safetensors file of 32 layers with three tensors each, stored in lexical order,
// and its tensors in model order.
func model(unit int64) (*fakeFile, []span) {
	const base = 64 << 10
	index := map[string]int{}
	for i := range 96 {
		index[fmt.Sprintf("layers.%d.%c", i/3, 'a'+i%3)] = i
	}
	header, tensors, off := map[string]any{"__metadata__": map[string]string{"format": "pt"}}, make([]span, 96), int64(0)
	for _, name := range slices.Sorted(maps.Keys(index)) {
		n := unit * int64(2+index[name]%3)
		header[name] = map[string]any{"data_offsets": []int64{off, off + n}}
		tensors[index[name]], off = span{off: base + off, n: n}, off+n
	}
	text, _ := json.Marshal(header)
	return &fakeFile{size: base + off, head: fmt.Appendf(binary.LittleEndian.AppendUint64(nil, base-8), "%-*s", base-8, text)}, tensors
}

func TestSafetensors(t *testing.T) {
	eager := func(f *fakeFile, tensors []span) {
		for _, s := range tensors {
			f.read(s.off, s.n)
		}
	}
	probe := func(f *fakeFile, tensors []span) {
		for _, s := range tensors {
			f.read(s.off, 1)
		}
	}
	slice := func(f *fakeFile, tensors []span, rank int64) {
		for _, s := range tensors {
			f.read(s.off, 1)
			f.read(s.off+rank*s.n/4, s.n/4)
		}
	}
	for _, c := range []struct {
		name                     string
		mode                     Mode
		load                     func(f *fakeFile, tensors []span, rank int64)
		amplification, missRatio float64
	}{
		{"tensor parallel", Auto, slice, 1.15, 0.15},
		{"pipeline", Auto, func(f *fakeFile, s []span, r int64) { eager(f, s[24*r:][:24]) }, 1.3, 0.05},
		{"lazy pipeline", Auto, func(f *fakeFile, s []span, r int64) { probe(f, s[24*r:][:24]); eager(f, s[24*r:][:24]) }, 1.2, 0.01},
		{"lazy whole", Auto, func(f *fakeFile, s []span, _ int64) { probe(f, s); eager(f, s) }, 1, 0.002},
		{"lazy slices", Partial, func(f *fakeFile, s []span, r int64) { probe(f, s); slice(f, s, r) }, 1.15, 0.15},
	} {
		for _, unit := range []int64{7 * mib, 29 * mib} {
			for rank := range int64(4) {
				t.Run(fmt.Sprint(c.name, "/", unit/mib, "/", rank), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						f, tensors := model(unit)
						f.open(t, c.mode, "m.safetensors").needed[0] = true // read through another descriptor
						c.load(f, tensors, rank)
						f.check(t, c.amplification, c.missRatio)
					})
				})
			}
		}
	}
}

func TestLazyLoadRequestsEveryOpenedTensor(t *testing.T) {
	// The tiny tensors start the lookahead before the load is recognized as lazy.
	var extents []extent
	var off int64
	for i := range 60 {
		n := []int64{4 * kib, 8 * mib, mib}[i%3]
		extents, off = append(extents, extent{off: off, n: n, class: fmt.Sprint(i % 3)}), off+n
	}
	requested := map[span]bool{}
	p := newPredictor(extents, false, true)
	for _, e := range extents {
		for _, s := range p.read(span{off: e.off, n: min(e.n, block)}, 1<<30) {
			requested[s] = true
		}
	}
	for i, e := range extents {
		if !requested[e.span] {
			t.Errorf("tensor %d was not requested in full", i)
		}
	}
}

// table returns a Parquet file of 12 row groups with 10 column chunks of n bytes each.
func table(n int64) *fakeFile {
	b := []byte{4<<4 | thriftList, 12<<4 | thriftStruct}
	for group := range int64(12) {
		b = append(b, 1<<4|thriftList, 10<<4|thriftStruct)
		for column := range int64(10) {
			b = binary.AppendVarint(append(b, 3<<4|thriftStruct, 7<<4|thriftI64), n)
			b = append(binary.AppendVarint(append(b, 2<<4|thriftI64), 4+(group*10+column)*n), 0, 0)
		}
		b = append(b, 0)
	}
	b = append(binary.LittleEndian.AppendUint32(append(b, 0), uint32(len(b)+1)), "PAR1"...)
	return &fakeFile{size: 4 + 120*n + int64(len(b)), tail: b}
}

func TestParquetColumn(t *testing.T) {
	for _, column := range []int64{0, 4, 9} {
		synctest.Test(t, func(t *testing.T) {
			const n = 9 * mib
			f := table(n).open(t, Auto, "t.parquet")
			f.read(f.size-8, 8)
			for group := range int64(12) {
				f.read(4+(group*10+column)*n, n)
			}
			f.check(t, 1.05, 0.1)
		})
	}
}

// The file was written by pyarrow, which reported the chunk ranges in chunks.txt.
func TestParquetFromPyarrow(t *testing.T) {
	data, err := os.ReadFile("testdata/pyarrow.parquet")
	want, err2 := os.ReadFile("testdata/chunks.txt")
	err = errors.Join(err, err2)
	if err != nil {
		t.Fatal(err)
	}
	var got []byte
	for _, e := range loadLayout(kindParquet, int64(len(data)), func(off, n int64) []byte { return data[off : off+n] }) {
		got = fmt.Appendln(got, e.class, e.off, e.n)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}

func TestModesAfterFirstMiB(t *testing.T) {
	for mode, want := range map[Mode]int64{Auto: 1, Whole: 576, Partial: 1, Random: 1} {
		synctest.Test(t, func(t *testing.T) {
			f, _ := model(2 * mib)
			f.open(t, mode, "m.safetensors").read(0, mib)
			if got := int64(len(f.fetched)) * block / mib; got != want {
				t.Errorf("%s: fetched %d MiB, want %d", ModeNames[mode], got, want)
			}
		})
	}
}

func TestSeekCancelsWholeFileReadahead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, tensors := model(2 * mib)
		f.open(t, Auto, "m.safetensors").read(0, 8*mib)
		if f.canceled.n != 0 {
			t.Error("a sequential read canceled readahead")
		}
		f.read(tensors[9].off, 1)
		if f.canceled.n != f.size {
			t.Errorf("a seek canceled %+v, want the whole file", f.canceled)
		}
	})
}

func TestMissingLayout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Neither reads nor Close wait for a stalled load.
		(&fakeFile{size: 1 << 30, hang: true}).open(t, Auto, "m.safetensors").read(100*mib, mib)

		invalid := (&fakeFile{size: 200 * mib}).open(t, Auto, "m.safetensors")
		invalid.read(100*mib, 100*mib)
		invalid.check(t, 1, 0.01)
	})
}

func FuzzLayout(f *testing.F) {
	m, _ := model(mib)
	f.Add(m.head, false)
	f.Add(table(mib).tail, true)
	f.Fuzz(func(t *testing.T, data []byte, columnar bool) {
		file, k := &fakeFile{size: 1 << 40, head: data, tail: data}, kindSafetensors
		if columnar {
			k = kindParquet
		}
		extents := loadLayout(k, file.size, func(off, n int64) []byte {
			p := make([]byte, min(n, mib))
			_, _ = file.ReadAt(t.Context(), p, off)
			return p
		})
		p := newPredictor(extents, columnar, true)
		for _, e := range extents {
			for _, s := range p.read(span{off: e.off + e.n/2, n: 2 * mib}, 1<<30) {
				if s.off < 0 || s.n < 0 || s.end() > file.size {
					t.Fatalf("requested %+v", s)
				}
			}
		}
	})
}
