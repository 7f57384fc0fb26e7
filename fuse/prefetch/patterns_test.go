package prefetch

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"math/rand/v2"
	"testing"
)

// block is the minimum fetch size.
const block = 256 * kib

// outcome is the result of a simulation.
type outcome struct {
	touched, fetched int64 // distinct blocks
	waits            int   // reads that prefetch did not cover
	ranges           int   // requested ahead
}

func (o outcome) amplification() float64 { return float64(o.fetched) / float64(o.touched) }

// simulate replays reads, with prefetches completing instantly.
func simulate(d *detector, content map[int64][]byte, reads [][2]int64) (o outcome) {
	touched, here := map[int64]bool{}, map[int64]bool{}
	bring := func(r span) {
		for b := r.off / block; r.n > 0 && b*block < r.off+r.n; b++ {
			here[b] = true
		}
		if r.n > 0 {
			o.ranges++
		}
	}
	for _, r := range reads {
		off, n := r[0], min(r[1], d.size-r[0])
		got := d.read(off, n, 1<<40)
		missing := false
		for b := off / block; b*block < off+n; b++ {
			missing = missing || !here[b]
			touched[b], here[b] = true, true
		}
		if missing {
			o.waits++
		}
		bring(got)
		if data, ok := content[off]; ok {
			bring(d.inspect(off, data, 1<<40))
		}
	}
	o.touched, o.fetched = int64(len(touched)), int64(len(here))
	return o
}

// places returns count reads of n bytes at random offsets, each split into steps.
func places(seed uint64, size, n, step int64, count int) (reads [][2]int64) {
	r := rand.New(rand.NewPCG(seed, 5))
	for range count {
		at := r.Int64N(size - n)
		for off := at; off < at+n; off += step {
			reads = append(reads, [2]int64{off, min(step, at+n-off)})
		}
	}
	return reads
}

// interleave merges several readers round-robin, as on a shared descriptor.
func interleave(readers ...[][2]int64) (all [][2]int64) {
	for i := 0; ; i++ {
		before := len(all)
		for _, r := range readers {
			if i < len(r) {
				all = append(all, r[i])
			}
		}
		if len(all) == before {
			return all
		}
	}
}

func TestReaders(t *testing.T) {
	const shard, large = 100 * mib, 10 << 10 * mib
	head := func(data []byte) map[int64][]byte { return map[int64][]byte{0: data} }
	tarHead := tarOf(t)
	tests := map[string]struct {
		name          string
		size          int64
		content       map[int64][]byte
		reads         [][2]int64
		amplification float64
		waits         int
	}{
		// Only the first read waits.
		"webdataset":                  {"a.tar", shard, head(tarHead), sequence(0, 10*kib, 10*kib, shard/10/kib), 1, 1},
		"webdataset, unnamed":         {"a", shard, head(tarHead), sequence(0, 64*kib, 64*kib, shard/64/kib), 1, 1},
		"sequential, unknown":         {"a", shard, nil, sequence(0, 128*kib, 128*kib, shard/128/kib), 1, 2},
		"a small file":                {"a.jpg", 900 * kib, nil, sequence(0, 64*kib, 64*kib, 15), 1, 1},
		"header only":                 {"a", shard, nil, sequence(0, 64*kib, 0, 1), 1, 1},
		"tar header only":             {"a.tar", shard, head(tarHead), sequence(0, 64*kib, 0, 1), 9, 1},
		"random 4 KiB":                {"a.bin", large, nil, places(1, large, 4*kib, 4*kib, 3000), 1.01, 3000},
		"random 4 KiB, a tar":         {"a.tar", large, nil, places(2, large, 4*kib, 4*kib, 3000), 1.01, 3000},
		"random 1 MiB, in odd pieces": {"a.bin", large, nil, places(3, large, mib+4*kib, mib, 2000), 1.1, 4000},
		// wids reads 300 KiB samples at random offsets, split into kernel-sized requests.
		"samples by index": {"a.tar", large, nil, places(4, large, 300*kib, 64*kib, 2000), 1.15, 2100},
		// Columns of 8 MiB anywhere: requested as a whole when a few were seen.
		"columns":       {"a.parquet", large, nil, places(5, large, 8*mib, mib, 500), 1.1, 600},
		"eight threads": {"a.bin", large, nil, interleave(threads(8, large)...), 1.1, 8 * 400},
		// Several readers share a descriptor, and each reads its own section.
		"sections": {"a.bin", 8 * shard, nil, interleave(sections(8, shard)...), 1, 8 * 2},
	}
	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			d := newDetector(c.name, c.size)
			got := simulate(&d, c.content, c.reads)
			if got.amplification() > c.amplification || got.waits > c.waits {
				t.Errorf("amplification %.3f, want %.3f; waits %d, want %d; %+v", got.amplification(), c.amplification, got.waits, c.waits, got)
			}
		})
	}
}

// threads simulates threads that each read 1 MiB at a random offset.
func threads(n int, size int64) (all [][][2]int64) {
	for i := range n {
		all = append(all, places(uint64(100+i), size, mib, mib, 400))
	}
	return all
}

// sections simulates concurrent sequential readers of separate sections.
func sections(n int, bytes int64) (all [][][2]int64) {
	for i := range int64(n) {
		all = append(all, sequence(i*bytes, 128*kib, 128*kib, bytes/128/kib))
	}
	return all
}

// Readahead resumes soon after a random reader becomes sequential.
func TestSwitchesBack(t *testing.T) {
	const size = 10 << 10 * mib
	d := newDetector("a.tar", size)
	simulate(&d, nil, places(9, size, 300*kib, 64*kib, 500))
	got := simulate(&d, nil, sequence(5<<10*mib, 128*kib, 128*kib, 800))
	if got.waits > 6 {
		t.Errorf("waited %d times in 100 MiB", got.waits)
	}
}

// The header, or the footer, is requested as a whole as soon as its length is known.
func TestHeadersAndFooters(t *testing.T) {
	const size = 1 << 30
	safetensors := append(binary.LittleEndian.AppendUint64(nil, 5<<20), []byte(`{"a":{"dtype":"F32"`)...)
	safetensors = append(safetensors, make([]byte, 64<<10-len(safetensors))...)
	parquet := append(binary.LittleEndian.AppendUint32(make([]byte, 64<<10-8), 3<<20), []byte("PAR1")...)
	arrow := append(binary.LittleEndian.AppendUint32(make([]byte, 64<<10-10), 3<<20), []byte("ARROW1")...)
	directory := make([]byte, 64<<10)
	end := directory[len(directory)-22-7:] // followed by a 7-byte comment
	copy(end, "PK\x05\x06")
	binary.LittleEndian.PutUint32(end[12:], 3<<20)
	tests := map[string]struct {
		name string
		off  int64
		data []byte
		want span
	}{
		"safetensors": {"m.safetensors", 0, safetensors, span{off: 64 << 10, n: 5<<20 + 8 - 64<<10}},
		"parquet":     {"t.parquet", size - 64<<10, parquet, span{off: size - 3<<20 - 8, n: 3<<20 + 8 - 64<<10}},
		"arrow":       {"t.arrow", size - 64<<10, arrow, span{off: size - 3<<20 - 10, n: 3<<20 + 10 - 64<<10}},
		"zip":         {"t.npz", size - 64<<10, directory, span{off: size - 3<<20 - 29, n: 3<<20 + 29 - 64<<10}},
		"nothing":     {"t", size - 64<<10, make([]byte, 64<<10), span{}},
	}
	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			d := newDetector(c.name, size)
			if got := d.read(c.off, int64(len(c.data)), 1<<30); got != (span{}) {
				t.Errorf("before: requested %+v", got)
			}
			if got := d.inspect(c.off, c.data, 1<<30); got != c.want {
				t.Errorf("requested %+v, want %+v", got, c.want)
			}
		})
	}
}

func tarOf(t *testing.T) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	if err := w.WriteHeader(&tar.Header{Name: "000001.jpg", Size: 60 << 10, Mode: 0o644}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write(make([]byte, 60<<10)); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return append(b.Bytes(), make([]byte, 64<<10)...)[:64<<10]
}

func TestKinds(t *testing.T) {
	record := binary.LittleEndian.AppendUint64(nil, 1000)
	crc := crc32.Checksum(record, crc32.MakeTable(crc32.Castagnoli))
	record = binary.LittleEndian.AppendUint32(record, (crc>>15|crc<<17)+0xa282ead8)
	var zipped bytes.Buffer
	z := zip.NewWriter(&zipped)
	if _, err := z.Create("x.npy"); err != nil {
		t.Fatal(err)
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	damaged := tarOf(t)
	damaged[3] ^= 1
	tests := map[string]struct {
		name string
		head []byte
		want kind
	}{
		"tar":                             {"noname", tarOf(t), kindTar},
		"invalid tar checksum":            {"x", damaged, kindUnknown},
		"misleading extension":            {"x.parquet", tarOf(t), kindTar},
		"zero blocks with .tar extension": {"x.tar", make([]byte, 1024), kindUnknown},
		"record":                          {"x", record, kindRecords},
		"record's name":                   {"train.tfrecord-00001-of-00128", nil, kindRecords},
		"zip":                             {"x", zipped.Bytes(), kindZip},
		"parquet":                         {"x", []byte("PAR1 and so on"), kindParquet},
		"hdf5":                            {"x", []byte("\x89HDF\r\n\x1a\n"), kindHDF5},
		"safetensors":                     {"x", append(binary.LittleEndian.AppendUint64(nil, 100), '{'), kindSafetensors},
		"a length beyond the file":        {"x", append(binary.LittleEndian.AppendUint64(nil, 1<<40), '{'), kindUnknown},
		"zstandard":                       {"x", []byte("\x28\xb5\x2f\xfd...."), kindCompressed},
		"a name in capitals":              {"X.TAR", nil, kindTar},
		"text":                            {"x", []byte("hello"), kindUnknown},
		"text with a parquet extension":   {"x.parquet", []byte("hello"), kindParquet},
		"text with a tar extension":       {"x.tar", bytes.Repeat([]byte("hello"), 200), kindUnknown},
		"legacy checkpoint extension":     {"x.ckpt", nil, kindZip},
	}
	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			head := append(c.head, bytes.Repeat([]byte("."), max(0, sniffBytes-len(c.head)))...)
			d := newDetector(c.name, 1<<30)
			if c.head != nil {
				d.inspect(0, head, 1<<30)
			}
			if d.kind != c.want {
				t.Errorf("is %v, want %v", d.kind, c.want)
			}
		})
	}
}
