package disk

import (
	"context"
	"io/fs"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// deadFS fails O_DIRECT reads, like a dead disk behind a warm page cache.
type deadFS struct {
	FS
	direct atomic.Int32  // O_DIRECT opens
	err    atomic.Uint32 // errno for their reads, or 0
}

func (d *deadFS) OpenFile(name string, flag int, perm fs.FileMode) (FSFile, error) {
	file, err := d.FS.OpenFile(name, flag&^unix.O_DIRECT, perm)
	if err == nil && flag&unix.O_DIRECT != 0 && strings.HasSuffix(name, dataSuffix) {
		d.direct.Add(1)
		return deadFile{file, d}, nil
	}
	return file, err
}

type deadFile struct {
	FSFile
	d *deadFS
}

func (f deadFile) ReadAt(p []byte, off int64) (int, error) {
	if errno := syscall.Errno(f.d.err.Load()); errno != 0 {
		return 0, errno
	}
	return f.FSFile.ReadAt(p, off)
}

// A failed direct probe disables passthrough.
func TestDirectProbe(t *testing.T) {
	disk := &deadFS{FS: OS{}}
	cfg := testConfig(t.TempDir())
	cfg.FS = disk
	d := openDir(t, cfg)
	c := newContent("key", 3*chunk.MinBlockBytes)
	f := c.acquire(t, d)
	defer f.Release()
	c.putAll(t, f)
	again := func() { d.probedAt.Store(0) } // time passes
	for range 2 {
		if _, ok := f.Backing(); !ok || disk.direct.Load() != 1 {
			t.Fatalf("passthrough %t after %d probes, want one in %v", ok, disk.direct.Load(), directProbeInterval)
		}
	}
	again()
	disk.err.Store(uint32(syscall.EINVAL))
	if _, ok := f.Backing(); !ok || !d.noDirect.Load() {
		t.Error("a file system without direct I/O disables passthrough")
	}
	d.noDirect.Store(false)
	again()
	disk.err.Store(uint32(syscall.EIO))
	if _, ok := f.Backing(); ok || d.State() != Unstable {
		t.Fatalf("passthrough %t, disk %v", ok, d.State())
	}
	c.check(t, f) // the daemon still tries
	for range 3 { // existing handles keep the probes running
		d.probePassthrough()
	}
	if d.State() != Down {
		t.Errorf("after four probes that failed the disk is %v", d.State())
	}
	disk.err.Store(0)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	d.Run(ctx)          // probes first
	d.health = health{} // a minute passes
	if _, ok := f.Backing(); !ok || d.stats.DirectProbes.Load() != 7 {
		t.Errorf("passthrough %t after the disk came back, %d probes", ok, d.stats.DirectProbes.Load())
	}
}

func TestDirectProbeKeepsAccessTime(t *testing.T) {
	d := openDir(t, testConfig(t.TempDir()))
	c := newContent("key", 3*chunk.MinBlockBytes)
	c.store(t, d)
	f := c.acquire(t, d)
	if _, ok := f.Backing(); !ok {
		t.Fatal("not eligible for passthrough")
	}
	used := f.lastUse.Load()
	d.probedAt.Store(0)
	d.probePassthrough()
	if f.lastUse.Load() != used || f.refs != 1 {
		t.Errorf("last use %d, was %d; %d references", f.lastUse.Load(), used, f.refs)
	}
	f.Release()
	before := d.stats.DirectProbes.Load()
	d.probedAt.Store(0)
	d.probePassthrough()
	if n := d.stats.DirectProbes.Load(); n != before {
		t.Errorf("%d probes while the kernel reads nothing", n-before)
	}
}
