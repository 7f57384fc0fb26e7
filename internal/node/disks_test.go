package node

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A failingDisk is an ext4 file system on a loop device. Truncating its image causes EIO.
type failingDisk struct {
	t          *testing.T
	dir, image string
	imageBytes int64
}

func newFailingDisk(t *testing.T) *failingDisk {
	t.Helper()
	machinetest.Need(t, machinetest.LoopDevice)
	d := &failingDisk{t: t, dir: t.TempDir(), image: filepath.Join(t.TempDir(), "image"), imageBytes: 96 << 20}
	if err := os.WriteFile(d.image, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	d.resize(d.imageBytes)
	for _, args := range [][]string{{"mkfs.ext4", "-q", "-F", d.image}, {"mount", "-o", "loop", d.image, d.dir}} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", args, err, out)
		}
	}
	t.Cleanup(func() { // runs after the node has stopped
		d.resize(d.imageBytes)
		if err := unix.Unmount(d.dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return d
}

func (d *failingDisk) resize(n int64) {
	d.t.Helper()
	if err := os.Truncate(d.image, n); err != nil {
		d.t.Fatal(err)
	}
}

// fail evicts file from the page cache and truncates the image.
func (d *failingDisk) fail(file string) {
	d.t.Helper()
	f, err := os.Open(file)
	if err != nil {
		d.t.Fatal(err)
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		d.t.Fatal(err)
	}
	if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
		d.t.Fatal(err)
	}
	d.resize(1 << 20)
	// Shrink the device too. Otherwise a later write would extend the image and end the failure.
	shrink := exec.Command("sh", "-c", `losetup --set-capacity "$(findmnt -no SOURCE "$0")"`, d.dir)
	if out, err := shrink.CombinedOutput(); err != nil {
		d.t.Fatalf("%v: %s", err, out)
	}
}

// SEMANTICS K6: If a cache disk is broken, full or unresponsive, even at startup, the daemon still serves every read,
// only more slowly. Passthrough reads (B5) can fail or hang, but once the node notices the failure, newly opened files
// no longer use passthrough.
//
// One of two disks fails.
func TestPassthroughOnAFailingDisk(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	bad := newFailingDisk(t)
	files := make(map[string][]byte)
	for i := range 12 {
		files[fmt.Sprint(i)] = randomBytes(1<<20, uint64(i))
	}
	o := newOrigin(t, files)
	cfg := testConfig(t, o.URL())
	cfg.CacheDirs = append(cfg.CacheDirs, config.CacheDir{Path: filepath.Join(bad.dir, "cache")})
	n := start(t, cfg)
	dir := n.mountOn(t, "s3://data/")
	if err := readAll(dir, files); err != nil {
		t.Fatal(err)
	}
	file, name := "", "" // an object on the failing disk
	err := n.disks.Dirs()[1].Each(t.Context(), func(e disk.Entry) error {
		file, name = dataFile(n.disks.Dirs()[1], e.ID), e.Object.Key
		return nil
	})
	if err != nil || file == "" {
		t.Fatalf("nothing is on the second disk (%v)", err)
	}
	passed := func(r fuse.PassthroughResult) int64 { return n.mounts.Stats().Passthrough[r] }
	until(t, "the last handle is closed", func() bool { return n.mounts.All()[0].Session.Stats().OpenFiles.Load() == 0 })
	before, err := openFile(filepath.Join(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	defer before.close()
	if passed(fuse.PassthroughUsed) == 0 {
		machinetest.Skip(t, "FUSE passthrough (Linux 6.9)")
	}
	bad.fail(file)
	if got, err := before.readAll(); !errors.Is(err, unix.EIO) {
		t.Errorf("passthrough read of a failed disk = %d bytes, %v; want EIO", len(got), err)
	}
	until(t, "the node detects the failure", func() bool { return n.disks.Dirs()[1].State() != disk.Normal })
	after, err := openFile(filepath.Join(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	defer after.close()
	if got, err := after.readAll(); err != nil || !bytes.Equal(got, files[name]) {
		t.Errorf("opened after the failure was found: %d bytes, %v", len(got), err)
	}
	if passed(fuse.PassthroughBroken) != 1 {
		t.Error("the second open did not bypass passthrough")
	}
	if err := readAll(dir, files); err != nil {
		t.Error(err)
	}
	if n.disks.Dirs()[0].State() != disk.Normal {
		t.Error("the healthy disk changed state")
	}
}

// dataFile returns the path of an object's data file.
func dataFile(d *disk.Dir, id chunk.ObjectID) string {
	return filepath.Join(d.Path(), "objects", id.String()[:2], id.String()+".data")
}

// SEMANTICS K6: If a cache disk is broken, full or unresponsive, even at startup, the daemon still serves every read,
// only more slowly. Passthrough reads (B5) can fail or hang, but once the node notices the failure, newly opened files
// no longer use passthrough.
//
// The node starts and reports the disk's state.
//
// The file system is read-only, as it would be after an I/O error.
func TestStartWithFaultyDisk(t *testing.T) {
	t.Parallel()
	needMounts(t)
	for _, alone := range []bool{false, true} {
		t.Run(fmt.Sprint("alone=", alone), func(t *testing.T) {
			bad := newFailingDisk(t)
			files := map[string][]byte{"a": randomBytes(1<<20, 1), "b": randomBytes(1<<20, 2), "c": randomBytes(1<<20, 3)}
			o := newOrigin(t, files)
			cfg := testConfig(t, o.URL())
			dirs := []config.CacheDir{{Path: filepath.Join(bad.dir, "cache")}}
			if !alone {
				dirs = append(dirs, cfg.CacheDirs...)
			}
			cfg.CacheDirs = dirs
			n := start(t, cfg)
			if err := readAll(n.mountOn(t, "s3://data/"), files); err != nil {
				t.Fatal(err)
			}
			if err := n.stop(); err != nil {
				t.Fatal(err)
			}
			if err := unix.Mount("", bad.dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
				t.Fatal(err)
			}
			n = start(t, cfg)
			if err := readAll(n.mountOn(t, "s3://data/"), files); err != nil {
				t.Error(err)
			}
			st, err := n.Status(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			states := make(map[string]string)
			for _, d := range st.Disks {
				states[d.Path] = d.State
			}
			for i, d := range dirs {
				if want := []string{"read-only", "normal"}[min(i, 1)]; states[d.Path] != want {
					t.Errorf("%s is %q, want %s", d.Path, states[d.Path], want)
				}
			}
		})
	}
}

func TestChangedCacheSizeAppliesAtRestart(t *testing.T) {
	t.Parallel()
	cfg := testConfig(t, newOrigin(t, nil).URL())
	for _, size := range []config.Bytes{256 << 20, 32 << 20, 256 << 20} {
		cfg.CacheDirs[0].Budget = size
		n := start(t, cfg)
		if got := n.cluster.Group.Members()[0].CapacityBytes; got < int64(size)/2 || got > int64(size) {
			t.Errorf("a cache of %v advertises %d bytes", size, got)
		}
		if err := n.stop(); err != nil {
			t.Fatal(err)
		}
	}
}

// A replica in memory would not survive a power cut.
func TestFilesAreNotStagedInMemory(t *testing.T) {
	t.Parallel()
	inMemory, err := os.MkdirTemp("/dev/shm", "cache")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(inMemory) })
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.CacheDirs = append(cfg.CacheDirs, config.CacheDir{Path: inMemory})
	n := start(t, cfg)
	if n.staging.Usable(n.disks.Dirs()[1].Path()) {
		t.Error("new files may go to a tmpfs")
	}
}

// A tenant cannot lock a whole disk by mapping its objects, even if no files are staged there.
func TestPassthroughIsLimitedOnEveryDisk(t *testing.T) {
	t.Parallel()
	const objects = 20
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.StagingDir = t.TempDir()
	cfg.CacheDirs = append(cfg.CacheDirs, config.CacheDir{Path: t.TempDir(), Budget: 32 << 20})
	second := start(t, cfg).disks.Dirs()[1]
	data := randomBytes(int(cfg.BlockSize), 1)
	lent := 0
	for i := range objects {
		obj := chunk.Object{Bucket: "data", Key: fmt.Sprint(i), ETag: "1", Size: 1 << 20}
		f, err := second.Acquire(obj, obj.ID(), true)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Release()
		for block := range f.Blocks() {
			if err := f.Put(chunk.Block{Index: block, CRC: chunk.Checksum(data), Data: data}); err != nil {
				t.Fatal(err)
			}
		}
		if _, ok := f.Backing(); ok {
			lent++
		}
	}
	if lent == 0 || lent == objects {
		t.Errorf("%d of %d objects have passthrough", lent, objects)
	}
}

func TestNodeKnowsThatItsCacheIsInMemory(t *testing.T) {
	machinetest.Need(t, machinetest.Mount, machinetest.LoopDevice)
	t.Parallel()
	tmpfs := t.TempDir()
	if err := unix.Mount("tmpfs", tmpfs, "tmpfs", 0, "size=64m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(tmpfs, unix.MNT_DETACH) })
	o := newOrigin(t, testFiles())
	for dir, want := range map[string]bool{tmpfs: true, newFailingDisk(t).dir: false} {
		cfg := testConfig(t, o.URL())
		cfg.CacheDirs[0].Path = filepath.Join(dir, "cache")
		if got := start(t, cfg).cacheInMemory; got != want {
			t.Errorf("with a cache in %s, cacheInMemory = %v", dir, got)
		}
	}
}
