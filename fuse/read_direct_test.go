package fuse

import (
	"bytes"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/base/shorttest"
)

// A directFixture opens new files of one mount and finds out whether they use direct I/O.
type directFixture struct {
	t      *testing.T
	origin *fakeOrigin
	mount  *testMount
	data   []byte
	files  int
}

func newDirectFixture(t *testing.T) *directFixture {
	d := &directFixture{t: t, origin: newOrigin(), data: randomBytes(minDirectFileBytes, 3)}
	d.origin.put("file0", d.data)
	for i := range 20 {
		for _, extension := range []string{"", ".dat", ".x", ".parquet", ".tar", ".pt"} {
			d.origin.duplicate("file0", fmt.Sprint("file", i, extension))
		}
	}
	d.mount = mount(t, d.origin, nil)
	if !d.mount.conn.Features.DirectMmap.Load() {
		machinetest.Skip(t, "Linux 6.6")
	}
	return d
}

// unread returns the path of a file that has not been opened.
func (d *directFixture) unread(extension string) string {
	d.files++
	return d.mount.path(fmt.Sprint("file", d.files, extension))
}

// read reads half of a file in pieces of unit bytes, and reports whether that bypassed the page cache.
func (d *directFixture) read(path string, unit int) (direct bool) {
	d.t.Helper()
	fd := openForTest(d.t, path)
	buf := make([]byte, unit)
	readAt := func(off int) {
		if _, err := unix.Pread(fd, buf, int64(off)); err != nil || !bytes.Equal(buf, d.data[off:][:len(buf)]) {
			d.t.Fatalf("read of %d bytes at %d returned wrong bytes, error %v", len(buf), off, err)
		}
	}
	for off := 0; off < len(d.data)/2; off += unit {
		readAt(off)
	}
	before := d.origin.bytesRead.Load()
	buf = buf[:1]
	readAt(0)
	return (d.origin.bytesRead.Load()-before)%2 == 1 // the page cache requests whole pages
}

// mapShared checks a page in the middle of a shared mapping.
func (d *directFixture) mapShared(path string) {
	d.t.Helper()
	mapping, err := unix.Mmap(openForTest(d.t, path), 0, len(d.data), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		d.t.Fatalf("shared mapping: %v", err)
	}
	defer unix.Munmap(mapping)
	page := mapping[len(mapping)/2:][:os.Getpagesize()]
	// Fault in a system call: a fault in Go code would block the runtime that serves it.
	if err := unix.Mlock(page); err != nil || !bytes.Equal(page, d.data[len(mapping)/2:][:len(page)]) {
		d.t.Fatalf("the mapping has wrong bytes, error %v", err)
	}
}

func TestDirectIOFollowsReadSizes(t *testing.T) {
	shorttest.Skip(t)
	const large, small = 1 << 20, 16 << 10
	d := newDirectFixture(t)
	for i, step := range []struct {
		extension string
		unit      int
		direct    bool
	}{
		{".dat", small, false}, {".dat", small, false}, // small reads never suffer from a guess
		{".dat", 64 << 10, false}, {".dat", large, false},
		{".dat", large, true}, {".dat", 128 << 10, true},
		{".x", large, false}, {".x", large, true}, // each type is judged separately
		{".dat", small, true}, // the one bad guess
		{".dat", small, false}, {".dat", large, false}, {".dat", large, false},
		{".x", large, true},
		{".pt", large, true}, {".tar", large, true}, // these formats start with direct I/O
		{".tar", small, true}, {".tar", small, false},
	} {
		if got := d.read(d.unread(step.extension), step.unit); got != step.direct {
			t.Errorf("step %d, %+v: direct is %v", i, step, got)
		}
	}
}

// The first request of a handle that finds the start of its file in the page cache is a full readahead.
func TestReadaheadIsNotTakenForLargeReads(t *testing.T) {
	const small = 16 << 10
	d := newDirectFixture(t)
	path := d.unread(".dat")
	for _, size := range []int{len(d.data) / 2, len(d.data)} {
		fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		for done := 0; done < size && err == nil; done += small {
			_, err = unix.Read(fd, make([]byte, small))
		}
		if err != nil {
			t.Fatal(err)
		}
		unix.Close(fd)
		until(t, "the file is released", func() bool { return d.origin.openFiles.Load() == 0 })
	}
	if d.read(d.unread(".dat"), small) {
		t.Error("a program that makes only small reads got direct I/O")
	}
}

// Python reads a header with a buffer of 1 MiB, which the kernel's readahead would double.
func TestScanOfHeadersGetsNoKernelReadahead(t *testing.T) {
	const files, header = 6, 1 << 20
	d := newDirectFixture(t)
	for i := range files {
		d.origin.put(fmt.Sprint("scan/", i), d.data[:6<<20])
	}
	var before int64
	for i := range files {
		before = d.origin.bytesRead.Load()
		fd, err := unix.Open(d.mount.path(fmt.Sprint("scan/", i)), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err == nil {
			_, err = unix.Read(fd, make([]byte, header))
		}
		if err != nil {
			t.Fatal(err)
		}
		unix.Close(fd)
		until(t, "the file is released", func() bool { return d.origin.openFiles.Load() == 0 })
	}
	if got := d.origin.bytesRead.Load() - before; got != header {
		t.Errorf("the last header took %d bytes", got)
	}
}

func TestOnlyStreamedFormatsSuggestLargeBuffers(t *testing.T) {
	d := newDirectFixture(t)
	if _, err := os.ReadDir(d.mount.path("")); err != nil {
		t.Fatal(err)
	}
	for extension, want := range map[string]int{".tar": 128 << 10, ".pt": 1 << 20, ".dat": 128 << 10} {
		var stat unix.Stat_t
		if err := unix.Stat(d.unread(extension), &stat); err != nil || int(stat.Blksize) != want {
			t.Errorf("%s: st_blksize is %d, want %d; error %v", extension, stat.Blksize, want, err)
		}
	}
}

func TestBufferOfShardsFollowsTheirReaders(t *testing.T) {
	d := newDirectFixture(t)
	next := d.unread(".tar")
	await := func(want int) {
		t.Helper()
		until(t, fmt.Sprint("st_blksize is ", want), func() bool {
			var stat unix.Stat_t
			return unix.Stat(next, &stat) == nil && int(stat.Blksize) == want
		})
	}
	await(128 << 10)
	if _, err := os.ReadFile(d.unread(".tar")); err != nil {
		t.Fatal(err)
	}
	await(1 << 20)
	if _, err := unix.Pread(openForTest(t, d.unread(".tar")), make([]byte, 512), int64(len(d.data))-512); err != nil {
		t.Fatal(err)
	}
	await(128 << 10)
}

func TestFurtherReadersSharePages(t *testing.T) {
	d := newDirectFixture(t)
	d.read(d.unread(""), 1<<20)
	path := d.unread("")
	if first, second := d.read(path, 1<<20), d.read(path, 1<<20); !first || second {
		t.Errorf("direct is %v for the first handle and %v for the second", first, second)
	}
}

func TestMappingEndsDirectIO(t *testing.T) {
	d := newDirectFixture(t)
	d.read(d.unread(""), 1<<20)
	d.mapShared(d.unread(""))
	if d.read(d.unread(""), 1<<20) {
		t.Error("a type that is being mapped still gets direct I/O")
	}
}

// Before Linux 6.6, a shared mapping of a direct handle fails.
func TestNoDirectIOWithoutSharedMappings(t *testing.T) {
	shorttest.Skip(t)
	d := newDirectFixture(t)
	d.mount.conn.Features.DirectMmap.Store(false)
	for _, extension := range []string{".dat", ".dat", ".parquet"} {
		if d.read(d.unread(extension), 1<<20) {
			t.Errorf("a %s file got direct I/O", extension)
		}
		d.mapShared(d.unread(extension))
	}
}
