package fuse

import (
	"bytes"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
)

// Each descriptor keeps the readahead size of its file while other files are opened.
func TestReadaheadPerFile(t *testing.T) {
	machinetest.Need(t, machinetest.FUSE, machinetest.Readahead)
	const size = 4 << 20
	wantKiB := map[string]int{
		"second.rec": 1024, "a.safetensors": 128, "a.parquet": 128, "a.npy": 128, "a": 256, "cached.bin": 1024,
	}
	o, data := newOrigin(), randomBytes(size, 1)
	for name := range wantKiB {
		o.put(name, data)
	}
	o.put("first.rec", data)
	o.put("labels.npy", data[:size/3])
	m, mappings := mount(t, o, nil), map[string][]byte{}
	if err := exec.CommandContext(t.Context(), "cat", m.path("first.rec"), m.path("labels.npy")).Run(); err != nil {
		t.Fatal(err)
	}
	for name := range wantKiB {
		mapping, err := unix.Mmap(openForTest(t, m.path(name)), 0, size, unix.PROT_READ, unix.MAP_SHARED)
		if err != nil {
			t.Fatalf("map %s: %v", name, err)
		}
		t.Cleanup(func() { _ = unix.Munmap(mapping) })
		mappings[name] = mapping
	}
	for name, mapping := range mappings {
		o.bytesRead.Store(0)
		// Fault in a system call: a fault in Go code would block the runtime that serves it.
		if err := unix.Mlock(mapping[size/2:][:os.Getpagesize()]); err != nil {
			t.Fatal(err)
		}
		if got := int(o.bytesRead.Load() >> 10); got != wantKiB[name] {
			t.Errorf("a page fault in %s read %d KiB, want %d", name, got, wantKiB[name])
		}
	}
}

func TestExactReads(t *testing.T) {
	const off, n = 4, 3<<20 + 5
	o, data := newOrigin(), randomBytes(8<<20, 2)
	o.put("a.parquet", data)
	m := mount(t, o, nil)
	if !m.conn.Features.DirectMmap.Load() {
		machinetest.Skip(t, "Linux 6.6")
	}
	got := make([]byte, n)
	if _, err := unix.Pread(openForTest(t, m.path("a.parquet")), got, off); err != nil || !bytes.Equal(got, data[off:][:n]) {
		t.Fatalf("read returned wrong bytes, error %v", err)
	}
	const footerBytes = 8 // which the daemon reads to find the layout
	if got := o.bytesRead.Load(); got != n && got != n+footerBytes {
		t.Errorf("the kernel requested %d bytes, want %d", got, n)
	}
}

// openForTest opens a file until the end of the test.
func openForTest(t *testing.T, path string) int {
	t.Helper()
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}
