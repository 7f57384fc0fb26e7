package disk

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// start runs d.Run until the test ends, or stop is called.
func start(t testing.TB, d *Dir) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { d.Run(ctx) })
	stop = sync.OnceFunc(func() {
		cancel()
		running.Wait()
	})
	t.Cleanup(stop)
	return stop
}

// Concurrent writers store twice the size while the test samples disk usage.
func TestUsageStaysWithinSize(t *testing.T) {
	const size = 64 * chunk.MinBlockBytes
	cfg := testConfig(t.TempDir())
	cfg.SizeBytes = size
	d := openDir(t, cfg)
	stop := start(t, d)
	var wg sync.WaitGroup
	for w := range 4 {
		wg.Go(func() {
			for i := 0; d.stats.StoredBytes.Load() < 2*size; i++ {
				c := newContent(fmt.Sprintf("%d/%d", w, i), 3*chunk.MinBlockBytes+i%1000)
				f, err := d.Acquire(c.obj, c.id, w%2 == 0)
				if err != nil {
					t.Error(err)
					return
				}
				for b := range f.Blocks() {
					if err := f.Put(c.block(small, b)); err != nil && !errors.Is(err, ErrNotAdmitted) {
						t.Error(err)
					}
				}
				if used := onDiskRoughly(d); used > size {
					t.Errorf("%d bytes on the disk, size %d", used, size)
				}
				_ = readAndCompare(t, f, c)
				f.Release()
			}
		})
	}
	wg.Wait()
	stop()
	checkAccounting(t, d)
	if d.stats.EvictedObjects.Load() == 0 {
		t.Error("no object evicted")
	}
}

// onDiskRoughly is onDisk that tolerates concurrent changes.
func onDiskRoughly(d *Dir) (used int64) {
	names, _ := filepath.Glob(d.store.path(objectsName, "*", "*"))
	for _, name := range names {
		if info, err := os.Lstat(name); err == nil {
			used += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
	}
	return used
}

// TestEvictionOrder evicts copies before owned objects, each least recently used
// first, and nothing that is in use.
func TestEvictionOrder(t *testing.T) {
	d := openDir(t, testConfig(t.TempDir()))
	type object struct {
		content
		owned bool
	}
	var objects []object
	for i := range 8 {
		o := object{newContent(fmt.Sprint(i), 1000), i%2 == 0}
		f, err := d.Acquire(o.obj, o.id, o.owned)
		if err != nil {
			t.Fatal(err)
		}
		o.putAll(t, f)
		f.Release()
		objects = append(objects, o)
	}
	held := objects[1].acquire(t, d) // now owned and in use
	defer held.Release()
	first := objects[3].obj // now the most recently used copy
	f, err := d.Acquire(first, objects[3].id, false)
	if err != nil {
		t.Fatal(err)
	}
	f.MarkRead(true)
	f.Release()

	var order []string
	for range len(objects) - 1 {
		d.PolicyChanged()
		c, ok := next(d)
		if !ok {
			t.Fatal("nothing to evict")
		}
		for _, o := range objects {
			if o.id == c.ID {
				order = append(order, o.obj.Key)
			}
		}
		if freed, err := d.reclaimer.evict(c); err != nil || freed <= 0 {
			t.Fatalf("evict: %d, %v", freed, err)
		}
	}
	if got, want := fmt.Sprint(order), "[5 7 3 0 2 4 6]"; got != want {
		t.Errorf("evicted in the order %s, want %s", got, want)
	}
	d.PolicyChanged()
	if _, ok := next(d); ok {
		t.Errorf("an object in use was selected")
	}
	objects[1].check(t, held)
	checkAccounting(t, d)
}

// next returns the first eviction candidate.
func next(d *Dir) (evict.Candidate, bool) {
	d.reclaimer.findVictims(context.Background())
	for _, v := range []victims{d.reclaimer.copies, d.reclaimer.owned} {
		if len(v.list) > 0 {
			return v.list[0], true
		}
	}
	return evict.Candidate{}, false
}

// An object that is used after its selection must not be evicted.
func TestEvictionSkipsRecentlyUsed(t *testing.T) {
	d := openDir(t, testConfig(t.TempDir()))
	c := newContent("k", 1000)
	c.store(t, d)
	chosen, ok := next(d)
	if !ok {
		t.Fatal("nothing to evict")
	}
	f := c.acquire(t, d)
	if freed, err := d.reclaimer.evict(chosen); freed >= 0 || err != nil {
		t.Fatalf("evicted an object in use: %d, %v", freed, err)
	}
	f.MarkRead(true)
	f.Release()
	if freed, err := d.reclaimer.evict(chosen); freed >= 0 || err != nil {
		t.Fatalf("evicted an object that was used after selection: %d, %v", freed, err)
	}
	if freed, err := d.reclaimer.evict(victim(c.id)); freed <= 0 || err != nil {
		t.Fatalf("not evicted: %d, %v", freed, err)
	}
	if _, err := d.Find(c.id); !errors.Is(err, ErrNotPresent) {
		t.Fatalf("found after eviction: %v", err)
	}
	c.store(t, d)
	checkAccounting(t, d)
}

func TestFloors(t *testing.T) {
	const block = chunk.MinBlockBytes
	space := Space{TotalBytes: 1000 * block, FreeBytes: 10 * block, Inodes: 100, FreeInodes: 50}
	tests := []struct {
		name   string
		change func(cfg *Config, s *Space)
		want   error
		reason Reject
	}{
		{"room", func(*Config, *Space) {}, nil, 0},
		{"free bytes at the floor", func(cfg *Config, s *Space) { cfg.Floor.Bytes = 10 * block }, ErrNotAdmitted, RejectFloor},
		{"free bytes just above", func(cfg *Config, s *Space) { cfg.Floor.Bytes = 8 * block }, nil, 0},
		{"a proportional floor", func(cfg *Config, s *Space) { cfg.Floor.Percent = 1 }, ErrNotAdmitted, RejectFloor},
		{"no inodes left", func(cfg *Config, s *Space) { s.FreeInodes = 1 }, ErrNotAdmitted, RejectInodes},
		{"inodes at the floor", func(cfg *Config, s *Space) { cfg.Floor.InodePercent = 49 }, ErrNotAdmitted, RejectInodes},
		{"inodes not counted", func(cfg *Config, s *Space) { cfg.Floor.InodePercent, s.Inodes, s.FreeInodes = 49, 0, 0 }, nil, 0},
		{"size below a block", func(cfg *Config, s *Space) { cfg.SizeBytes = block }, ErrNotAdmitted, RejectSize},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			cfg, s := testConfig(t.TempDir()), space
			tt.change(&cfg, &s)
			cfg.FS = &faultFS{FS: OS{}, space: func() (Space, error) { return s, nil }}
			d := openDir(t, cfg)
			c := newContent("k", block)
			f := c.acquire(t, d)
			defer f.Release()
			err := f.Put(c.block(small, 0))
			if !errors.Is(err, tt.want) {
				t.Fatalf("put: %v", err)
			}
			var reject *RejectError
			if errors.As(err, &reject) && reject.Reason != tt.reason {
				t.Errorf("rejected for %v, want %v", reject.Reason, tt.reason)
			}
			if names, _ := filepath.Glob(d.store.path(objectsName, "*", "*")); err != nil && len(names) > 0 {
				t.Errorf("left behind: %v", names)
			}
		})
	}
}

// The size holds before and during the recount after an unclean stop.
func TestRecountAfterUncleanShutdown(t *testing.T) {
	path := t.TempDir()
	d := openDir(t, testConfig(path))
	for i := range 50 {
		newContent(fmt.Sprint(i), 5000).store(t, d)
	}
	used, _ := d.Usage()
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(path, cleanName)); err != nil {
		t.Fatal(err)
	}

	cfg := testConfig(path)
	cfg.SizeBytes = used + 20*chunk.MinBlockBytes
	cfg.FS = &faultFS{FS: OS{}, space: func() (Space, error) {
		return Space{TotalBytes: 1 << 40, FreeBytes: 1 << 40, UsedBytes: cfg.SizeBytes}, nil
	}}
	d = openDir(t, cfg)
	c := newContent("new", 5000)
	f := c.acquire(t, d)
	defer f.Release()
	if err := f.Put(c.block(small, 0)); !errors.Is(err, ErrNotAdmitted) {
		t.Errorf("Put before the usage scan: %v", err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		rng := rand.New(rand.NewPCG(7, 7))
		for range 300 {
			c := newContent(fmt.Sprint(rng.IntN(60)), 5000)
			f := c.acquire(t, d)
			_ = f.Put(c.block(small, 0))
			f.Release()
			_, _ = d.reclaimer.evict(victim(newContent(fmt.Sprint(rng.IntN(60)), 5000).id))
		}
	})
	for range 5 {
		if err := d.reclaimer.recount(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	wg.Wait()
	if !d.space.read().counted {
		t.Fatal("not counted")
	}
	if err := d.reclaimer.recount(context.Background()); err != nil {
		t.Fatal(err)
	}
	checkAccounting(t, d)
	if err := f.Put(c.block(small, 0)); err != nil {
		t.Errorf("Put after the usage scan: %v", err)
	}
}

// mountSmall mounts a tmpfs with the given options, or an ext4 image of ext4MiB.
func mountSmall(t *testing.T, tmpfs string, ext4MiB int64) (path string) {
	t.Helper()
	path = t.TempDir()
	run := func(name string, args ...string) {
		t.Helper()
		if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
			t.Fatalf("%s %v: %v: %s", name, args, err, out)
		}
	}
	if ext4MiB == 0 {
		machinetest.Need(t, machinetest.Mount)
		run("mount", "-t", "tmpfs", "-o", tmpfs, "tmpfs", path)
	} else {
		machinetest.Need(t, machinetest.LoopDevice)
		image := filepath.Join(t.TempDir(), "image")
		if err := os.WriteFile(image, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		truncate(t, image, ext4MiB<<20)
		run("mkfs.ext4", "-q", "-F", image)
		run("mount", "-o", "loop", image, path)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(path, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return path
}

// syncDisk flushes the file system containing path.
func syncDisk(t *testing.T, path string) {
	t.Helper()
	dir, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	if err := unix.Syncfs(int(dir.Fd())); err != nil {
		t.Fatal(err)
	}
}

// TestSmallFileSystem exhausts space and inodes on real file systems.
func TestSmallFileSystem(t *testing.T) {
	shorttest.Skip(t)
	for _, tt := range []struct {
		name, tmpfs string
		ext4MiB     int64
		floor       int64
	}{
		{"tmpfs without space", "size=4m", 0, 0},
		{"tmpfs without inodes", "size=64m,nr_inodes=40", 0, 0},
		{"ext4 without space", "", 16, 0},
		{"ext4 with a floor", "", 16, 4 << 20},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cfg := testConfig(mountSmall(t, tt.tmpfs, tt.ext4MiB))
			cfg.Floor.Bytes = tt.floor
			d := openDir(t, cfg)
			admitted := 0
			for i := range 200 {
				c := newContent(fmt.Sprint(i), 2*chunk.MinBlockBytes)
				f := c.acquire(t, d)
				for b := range f.Blocks() {
					switch err := f.Put(c.block(small, b)); {
					case err == nil:
						admitted++
					case !errors.Is(err, ErrNotAdmitted) || f.Has(b):
						t.Fatal(err, f.Has(b))
					}
				}
				_ = readAndCompare(t, f, c)
				f.Release()
				if space, err := (OS{}).Statfs(cfg.Path); err != nil || space.FreeBytes < tt.floor {
					t.Fatalf("%d bytes free, floor %d, %v", space.FreeBytes, tt.floor, err)
				}
				if i%50 == 49 {
					d.reclaimer.work(context.Background())
				}
			}
			var rejected int64
			for r := range NumRejects {
				rejected += d.stats.Rejected[r].Load()
			}
			if admitted == 0 || rejected == 0 || d.stats.EvictedObjects.Load() == 0 {
				t.Errorf("%d blocks admitted, %d rejected, %d objects evicted", admitted, rejected, d.stats.EvictedObjects.Load())
			}
			// A full ext4 fragments files and allocates extent blocks at writeback. The next walk
			// counts them.
			d.files.trim(0, admitted)
			syncDisk(t, cfg.Path)
			if err := d.reclaimer.recount(t.Context()); err != nil {
				t.Fatal(err)
			}
			checkAccounting(t, d)
		})
	}
}

// An unreadable object or subdirectory does not stop a walk.
func TestWalkPastBadObjects(t *testing.T) {
	var bad string
	cfg := testConfig(t.TempDir())
	cfg.FS = &faultFS{FS: OS{}, fail: func(_ int, op, name string) error {
		if op == "readdir" && name == bad {
			return syscall.EIO
		}
		return nil
	}}
	d := openDir(t, cfg)
	for i := range 10 {
		newContent(fmt.Sprint(i), 1000).store(t, d)
	}
	bad = d.store.path(subdir(newContent("3", 1000).id))
	d.space.counted = false // as after an unclean shutdown
	if !d.reclaimer.count(context.Background()) || !d.space.read().counted {
		t.Error("an unreadable subdirectory aborted the usage scan")
	}
	if _, ok := next(d); !ok || len(d.reclaimer.owned.list) < 8 {
		t.Errorf("%d victims", len(d.reclaimer.owned.list))
	}
	seen := 0
	if err := d.Each(t.Context(), func(Entry) error { seen++; return nil }); !errors.Is(err, syscall.EIO) || seen != 9 {
		t.Errorf("%d objects listed, %v", seen, err)
	}
	s := scrubber{d: d, rate: 1 << 30}
	if err := s.round(t.Context()); !errors.Is(err, syscall.EIO) || d.stats.ScrubbedBytes.Load() != 9*1000 {
		t.Errorf("%d bytes scrubbed, %v", d.stats.ScrubbedBytes.Load(), err)
	}
	if d.State() == Down {
		t.Error("one unreadable subdirectory marked the disk down")
	}
	bad = ""
	if d.reclaimer.recount(t.Context()) != nil {
		t.Error("usage was not recounted")
	}
	checkAccounting(t, d)
}

// Counting backs off when the disk is unreadable.
func TestRecountOnFailedDisk(t *testing.T) {
	dead := false
	cfg := testConfig(t.TempDir())
	cfg.FS = &faultFS{FS: OS{}, fail: func(_ int, op, name string) error {
		if dead && op == "readdir" {
			return syscall.EIO
		}
		return nil
	}}
	d := openDir(t, cfg)
	for i := range 300 { // enough to populate most subdirectories
		newContent(fmt.Sprint(i), 100).store(t, d)
	}
	d.space.counted, dead = false, true
	for range 3 {
		if d.reclaimer.count(t.Context()) || d.space.read().counted {
			t.Fatal("usage scan succeeded on an unreadable disk")
		}
	}
	if n := d.stats.Walks.Load(); n != 1 {
		t.Errorf("%d walks at once", n)
	}
	dead, d.reclaimer.countAfter = false, time.Time{}
	if !d.reclaimer.count(t.Context()) {
		t.Error("usage was not recounted")
	}
	checkAccounting(t, d)
}
