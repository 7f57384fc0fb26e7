package disk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
)

// mapFile maps a file until the test ends, like a passthrough reader.
func mapFile(t *testing.T, file *os.File, size int) []byte {
	t.Helper()
	conn, err := file.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var mapped []byte
	var mapErr error
	if err := conn.Control(func(fd uintptr) { mapped, mapErr = unix.Mmap(int(fd), 0, size, unix.PROT_READ, unix.MAP_SHARED) }); err != nil || mapErr != nil {
		t.Fatal(err, mapErr)
	}
	t.Cleanup(func() { _ = unix.Munmap(mapped) })
	return mapped
}

// sendfile returns n bytes of a file at offset off, read with sendfile(2).
func sendfile(t *testing.T, file *os.File, off int64, n int) []byte {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	conn, err := file.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	got, buf := []byte{}, make([]byte, n)
	for len(got) < n {
		sent := 0
		err := conn.Control(func(fd uintptr) { sent, err = unix.Sendfile(pair[0], int(fd), &off, n-len(got)) })
		if err != nil || sent == 0 {
			t.Fatalf("sendfile: %d bytes, %v", sent, err)
		}
		for end := len(got) + sent; len(got) < end; {
			m, err := unix.Read(pair[1], buf[:end-len(got)])
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, buf[:m]...)
		}
	}
	return got
}

// crowd stores objects until all evictable data has been evicted.
func crowd(t *testing.T, d *Dir, prefix string) {
	t.Helper()
	for i := range 60 {
		newContent(fmt.Sprint(prefix, i), 2*testBlock).offerAll(t, d)
		d.reclaimer.work(context.Background())
	}
}

// Eviction does not disturb passthrough, mmap, sendfile or daemon reads, even if a mapping outlives
// the File.
func TestReferencedObjectSurvivesEviction(t *testing.T) {
	shorttest.Skip(t)
	for _, name := range []string{"a/copyheld", "a/mixheld", "a/ownheld"} {
		t.Run(name, func(t *testing.T) {
			p := &testPolicy{classes: map[string]evict.Class{"a": evict.Recent, "z": evict.Pinned}}
			cfg := testConfig(memoryDir(t))
			cfg.Policy, cfg.SizeBytes, cfg.RelayBytes = p, 96*testBlock, 16*testBlock
			d := openDir(t, cfg)
			c := newContent(name, 16*testBlock)
			f := c.acquire(t, d)
			c.putAll(t, f)
			backing, ok := f.Backing()
			if !ok {
				t.Fatal("not eligible for passthrough")
			}
			mapped := mapFile(t, backing, len(c.data))
			piece, ok := f.Ref(9)
			if !ok {
				t.Fatal("no block reference")
			}
			half := piece.Len / 2
			sent := sendfile(t, piece.File, piece.Offset, half)
			crowd(t, d, "a/copy")
			crowd(t, d, "z/own")
			sent = append(sent, sendfile(t, piece.File, piece.Offset+int64(half), piece.Len-half)...)
			if !bytes.Equal(sent, c.data[piece.Offset:piece.Offset+int64(piece.Len)]) {
				t.Error("wrong bytes were sent")
			}
			if !f.Complete() || !bytes.Equal(mapped, c.data) {
				t.Error("an object in use lost blocks")
			}
			c.check(t, f)
			if used := onDisk(t, d); used > 96*testBlock {
				t.Errorf("%d bytes on the disk", used)
			}
			f.Unref(9)
			f.Release()
			reviewNow(d)
			if !d.space.isLent(c.id) {
				t.Fatal("the loan of a mapped object has ended")
			}
			d.space.endLoan(c.id) // as a restart does
			crowd(t, d, "z/ownmore")
			d.PolicyChanged() // reset the walk backoff
			crowd(t, d, "a/copymore")
			if f, err := d.Find(c.id); err == nil {
				if f.Complete() {
					t.Error("unreferenced object was not evicted")
				}
				f.Release()
			}
			d.files.trim(0, 1000)
			if !bytes.Equal(mapped, c.data) {
				t.Error("an existing mapping changed")
			}
			checkAccounting(t, d)
		})
	}
}

// A discarded file stays readable until its last release.
func TestUnlinkedInUse(t *testing.T) {
	d := openDir(t, testConfig(memoryDir(t)))
	c := newContent("key", 4*testBlock)
	f := c.acquire(t, d)
	c.putAll(t, f)
	f.stored.Load().discard(errors.New("corruption was not recorded in the sidecar"))
	if onDisk(t, d) != 0 {
		t.Error("object is still on disk")
	}
	other := c.acquire(t, d)
	c.check(t, other)
	piece, ok := other.Ref(2)
	if !ok || !bytes.Equal(sendfile(t, piece.File, piece.Offset, piece.Len), c.data[piece.Offset:piece.Offset+int64(piece.Len)]) {
		t.Error("peers cannot read an unlinked open file")
	}
	other.Unref(2)
	other.Release()
	f.Release()
	if now, _ := d.Usage(); now != 0 {
		t.Errorf("%d bytes are counted after the last close", now)
	}
	again := c.acquire(t, d)
	defer again.Release()
	if again.PresentBlocks() != 0 {
		t.Error("unlinked object reappeared")
	}
}
