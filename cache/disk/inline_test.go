package disk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Footprint is an upper bound on what the file system allocates, and it is close to it.
func TestFootprintMatchesDisk(t *testing.T) {
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	d := openDir(t, testConfig(memoryDir(t)))
	allocation := d.Allocation()
	for i := range 200 {
		key := fmt.Sprintf("%0*d", 1+rng.IntN(1000), i)
		c := newContent(key, 1+rng.IntN(1<<rng.IntN(20)))
		before := d.space.cached.total
		c.store(t, d)
		got := d.space.cached.total.Minus(before)
		want := allocation.Footprint(small, c.obj, c.obj.Size)
		if got.Inodes != want.Inodes || got.Bytes > want.Bytes || got.Bytes < want.Bytes-2*allocation.UnitBytes {
			t.Errorf("an object of %d bytes with a key of %d takes %+v, want %+v", c.obj.Size, len(key), got, want)
		}
	}
	checkAccounting(t, d)
}

func TestSmallObjectTakesOneFileAndOnePage(t *testing.T) {
	d := openDir(t, testConfig(t.TempDir()))
	c := newContent("key", 1000)
	c.store(t, d)
	if got, want := d.space.cached.total, (Amount{d.Allocation().UnitBytes, 1}); got != want {
		t.Errorf("the object takes %+v, want %+v", got, want)
	}
	f := c.acquire(t, d)
	defer f.Release()
	ref, ok := f.Ref(0)
	if !ok || !bytes.Equal(sendfile(t, ref.File, ref.Offset, ref.Len), c.data) {
		t.Error("peers get wrong bytes")
	}
	f.Unref(0)
}

// Damage to any byte of an inline object is harmless or a miss that Put repairs.
func TestInlineDamage(t *testing.T) {
	c := newContent("key", 100)
	d := openDir(t, testConfig(memoryDir(t)))
	l := newLayout(c.obj, small)
	for off := range l.end {
		c.store(t, d)
		d.files.trim(0, 1)
		flipByte(t, d.store.metaPath(c.id), off)
		f := c.acquire(t, d)
		err := readAndCompare(t, f, c)
		if off >= l.sums && !errors.Is(err, chunk.ErrCorrupt) {
			t.Fatalf("damage at offset %d: %v", off, err)
		}
		c.putAll(t, f)
		c.check(t, f)
		f.Release()
		if _, err := d.reclaimer.evict(victim(c.id)); err != nil {
			t.Fatal(err)
		}
	}
	checkAccounting(t, d)
}

// BenchmarkSmallObjects stores b.N objects of 1 kB and reports what they cost. Use
// -benchtime=1000000x for a million. The page cache is warm during the restarts.
func BenchmarkSmallObjects(b *testing.B) {
	cfg := Config{Path: b.TempDir(), Geometry: chunk.DefaultGeometry(), CallTimeout: time.Minute}
	heapBefore := heapBytes()
	d := openDir(b, cfg)
	data := bytes.Repeat([]byte{1}, 1000)
	for i := range b.N {
		obj := chunk.Object{Origin: "https://s3.example.com", Bucket: "b", Key: fmt.Sprintf("train/%09d.jpg", i), Size: 1000}
		content{obj, obj.ID(), data}.store(b, d)
	}
	b.StopTimer()
	b.ReportMetric(float64(d.space.cached.total.Bytes+d.space.read().otherBytes)/float64(b.N), "disk-B/object")
	b.ReportMetric(float64(d.space.cached.total.Inodes+prefixes)/float64(b.N), "inodes/object")
	b.ReportMetric(float64(heapBytes()-heapBefore)/(1<<20), "heap-MiB")
	if err := d.Close(); err != nil {
		b.Fatal(err)
	}
	start := time.Now()
	d = openDir(b, cfg)
	b.ReportMetric(time.Since(start).Seconds()*1000, "restart-ms")
	start = time.Now()
	if !d.reclaimer.count(context.Background()) {
		b.Fatal("the recount failed")
	}
	b.ReportMetric(time.Since(start).Seconds(), "recount-s")
}

func heapBytes() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestCallsToReadAnInlineObject(t *testing.T) {
	var calls []string
	cfg := testConfig(t.TempDir())
	cfg.FS = &faultFS{FS: OS{}, hang: func(_ int, op string) { calls = append(calls, op) }}
	d := openDir(t, cfg)
	c := newContent("k", 20_000)
	c.store(t, d)
	d.files.trim(0, 1)
	calls = nil
	f := c.acquire(t, d)
	c.check(t, f)
	f.Release()
	d.files.trim(0, 1)
	if len(calls) > 6 {
		t.Errorf("got %v, want only open, stat, two reads, the access time and close", calls)
	}
}
