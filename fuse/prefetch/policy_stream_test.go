package prefetch

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A coldFile is a fakeFile on its owner, whose misses wait for the origin.
type coldFile struct {
	*fakeFile
	full, once bool
	requests   int
	hinted     atomic.Int64 // bytes
}

func openCold(g *Group, name string, file *fakeFile) *coldFile {
	f := &coldFile{fakeFile: file}
	f.owned = true
	f.fetched = map[int64]bool{}
	f.reader = g.Open(name, f.size, f)
	return f
}

func (f *coldFile) ReadOnce() { f.once = true }

func (f *coldFile) Conditions() chunk.Conditions {
	c := f.fakeFile.Conditions()
	c.Full = f.full
	return c
}

func (f *coldFile) Prefetch(off, n int64) {
	before := len(f.fetched)
	f.fakeFile.Prefetch(off, n)
	if len(f.fetched) > before {
		f.requests++
	}
}

func (f *coldFile) FetchAhead(_ context.Context, _, n int64, _ chunk.Priority) error {
	f.hinted.Add(n)
	return nil
}

func (f *coldFile) bytes() int64 { return int64(len(f.fetched))*block + f.hinted.Load() }

// read reads a range in the requests of direct I/O.
func (f *coldFile) read(off, n int64) {
	for end := off + n; off < end; off += mib {
		size := min(mib, end-off)
		missed := !f.fetched[(off+size-1)/block]
		f.reader.Read(off, size)
		synctest.Wait()
		f.Prefetch(off, size)
		if missed {
			start := time.Now()
			time.Sleep(50 * time.Millisecond)
			f.reader.recordWait(off, start)
		}
	}
}

// withGroup runs test in virtual time with ten generators.
func withGroup(t *testing.T, test func(*testing.T, *Group, *rand.Rand)) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	for i := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			g := &Group{Bytes: 8 << 30}
			defer g.Close()
			test(t, g, rand.New(rand.NewPCG(seed, i)))
		})
	}
}

// A shard takes one request per chunk, and is fetched one horizon ahead of its reader.
func TestShardIsPacedByItsReader(t *testing.T) {
	withGroup(t, func(t *testing.T, g *Group, r *rand.Rand) {
		chunks := 2 + r.Int64N(30)
		perMiB := time.Duration(15+r.IntN(500)) * time.Millisecond
		for pass, name := range []string{"7.tar", "3.tar", "7.tar"} {
			f := openCold(g, name, &fakeFile{size: chunks * stepBytes})
			perHorizon := mib * int64(f.Conditions().Horizon) / int64(perMiB)
			for off := int64(0); off < f.size; off += mib {
				f.read(off, mib)
				if ahead := f.bytes() - off; ahead > perHorizon+stepBytes+3*mib {
					t.Fatalf("%v per MiB: %d bytes ahead", perMiB, ahead)
				}
				time.Sleep(perMiB)
			}
			f.reader.Close()
			if f.requests > int(chunks) || !f.once {
				t.Errorf("pass %d: %d requests for %d chunks; read once is %v", pass, f.requests, chunks, f.once)
			}
		}
	})
}

func TestQueryFetchesOnlyItsColumns(t *testing.T) {
	withGroup(t, func(t *testing.T, g *Group, r *rand.Rand) {
		n := 2*mib + r.Int64N(8*mib)
		columns := r.Perm(10)[:1+r.IntN(7)]
		slices.Sort(columns)
		f := openCold(g, "t.parquet", table(n))
		defer f.reader.Close()
		f.read(f.size-8, 8)
		for group := range 12 {
			for _, column := range columns {
				f.read(4+int64(group*10+column)*n, n)
			}
		}
		chunks := 12 * len(columns)
		if f.bytes() > int64(chunks)*n*13/10 || f.requests > 2*chunks+1 {
			t.Errorf("%d column chunks of %d bytes took %d bytes in %d requests", chunks, n, f.bytes(), f.requests)
		}
	})
}

// A query's waits count toward downloads as soon as it has taken most columns, and not before.
func TestWholeTableKeepsItsEarlyWaits(t *testing.T) {
	withGroup(t, func(t *testing.T, g *Group, r *rand.Rand) {
		var allowed int64
		g.OnWait = func(_ string, _, budget int64) { allowed += budget }
		n := 2*mib + r.Int64N(8*mib)
		f := openCold(g, "t.parquet", table(n))
		defer f.reader.Close()
		f.read(f.size-8, 8)
		f.read(4, 7*n)
		if allowed > 0 {
			t.Errorf("seven columns of ten allowed %d bytes", allowed)
		}
		f.reader.Read(4+7*n, n) // without another wait
		if allowed == 0 {
			t.Error("eight columns of ten allowed nothing")
		}
	})
}

func TestWaitsOnAFullLinkStartNoDownload(t *testing.T) {
	withGroup(t, func(t *testing.T, g *Group, r *rand.Rand) {
		f := openCold(g, "tokens", &fakeFile{size: 1 << 30})
		defer f.reader.Close()
		for _, f.full = range []bool{true, false} {
			for range 50 {
				f.read(r.Int64N(f.size), 1)
			}
			if n := f.hinted.Load(); n == 0 != f.full {
				t.Errorf("full is %v: the owners fetched %d bytes", f.full, n)
			}
		}
	})
}
