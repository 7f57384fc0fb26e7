package disk

import (
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// flipByte inverts one byte of a file. It does nothing if the byte does not exist.
func flipByte(t testing.TB, name string, off int64) {
	t.Helper()
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return // a fault left no file
	}
	defer f.Close()
	var b [1]byte
	if _, err := f.ReadAt(b[:], off); err != nil {
		return
	}
	b[0] ^= 0xff
	if _, err := f.WriteAt(b[:], off); err != nil {
		t.Error(err)
	}
}

// flipData inverts one byte of a stored object, wherever its layout puts it.
func flipData(t testing.TB, d *Dir, c content, off int64) {
	t.Helper()
	if l := newLayout(c.obj, d.cfg.Geometry); l.inline() {
		flipByte(t, d.store.metaPath(c.id), l.data+off)
		return
	}
	flipByte(t, d.store.dataPath(c.id), off)
}

func writeAt(t testing.TB, name string, p []byte, off int64) {
	t.Helper()
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(p, off); err != nil {
		t.Fatal(err)
	}
}

func victim(id chunk.ObjectID) evict.Candidate {
	return evict.Candidate{ID: id, LastUse: math.MaxInt64}
}

// onDisk returns the space allocated under objects/.
func onDisk(t testing.TB, d *Dir) (used int64) {
	t.Helper()
	err := filepath.WalkDir(d.store.path(objectsName), func(_ string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if err == nil {
			used += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return used
}

// checkAccounting compares an idle directory's accounting with the disk.
func checkAccounting(t testing.TB, d *Dir) {
	t.Helper()
	if got, want := d.space.cached, onDisk(t, d); got.total.Bytes != want || got.copies.Bytes < 0 || got.copies.Bytes > want {
		t.Errorf("the gauge has %+v, the disk %d bytes", got, want)
	}
	if files, _ := filepath.Glob(d.store.path(objectsName, "*", "*.*")); d.space.cached.total.Inodes != int64(len(files)) {
		t.Errorf("accounting has %d inodes, the disk %d", d.space.cached.total.Inodes, len(files))
	}
	if d.space.reserved != (usage{}) {
		t.Errorf("%+v bytes are still reserved", d.space.reserved)
	}
}

// memoryDir is t.TempDir in memory where that is possible, for tests that make
// thousands of files.
func memoryDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "shardwell-test-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// Trusted reports whether every present block was written or checked in this
// run. It says nothing about absent blocks.
func (f *File) Trusted() bool {
	b := f.stored.Load()
	return b != nil && b.unverified.Load() == 0
}

// Complete reports whether every block is on the disk.
func (f *File) Complete() bool { return f.PresentBlocks() == f.Blocks() }

// Overflows reports whether some owned blocks are in the relay reserve.
func (f *File) Overflows() bool { return f.OverflowBytes() > 0 }

// lastUse returns the time by which eviction would order an object.
func lastUse(t testing.TB, d *Dir, id chunk.ObjectID) int64 {
	t.Helper()
	m, err := d.measure(id)
	if err != nil {
		t.Fatal(err)
	}
	return m.LastUse
}
