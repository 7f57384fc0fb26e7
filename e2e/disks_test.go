package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/faulty"
	"github.com/shardwell/shardwell/e2e/origin"
)

// faultyCache moves a stopped node's cache directory onto a fault-injecting file system.
func faultyCache(t *testing.T, c *cluster.Cluster, n *cluster.Node) *faulty.Disk {
	t.Helper()
	root := n.CacheDir + "-real"
	must(t, os.MkdirAll(root, 0o700))
	disk, err := faulty.Start(n.Host, root, n.CacheDir, filepath.Join(c.Cage.Dir, n.Name+"-faults"))
	must(t, err)
	t.Cleanup(func() {
		_ = disk.Set(faulty.None, 0)
		_ = n.Kill()
		_ = cage.Detach(n.CacheDir)
	})
	return disk
}

// An unresponsive cache disk does not block reads, lookups, mounts, unmounts or restarts. The node
// uses the disk again after it recovers.
func TestHungDisk(t *testing.T) {
	const limit = 40 * time.Second // each step takes milliseconds on a healthy disk
	m := origin.NewMemory()
	objects := make(map[string]dataset.Random)
	for i := range 8 {
		for _, dir := range []string{"d/", "d/deep/er/", "e/"} {
			r := dataset.Random{Seed: seed + uint64(len(objects)), Size: 2 << 20}
			key := fmt.Sprintf("%s%04d", dir, i)
			m.PutReader(key, r, r.Size, fmt.Sprintf("%032x", len(objects)))
			objects[key] = r
		}
	}
	c := start(t, cluster.Options{Nodes: 1, Origin: origin.Options{Store: m}, Flags: []string{"--disk-timeout", "1s", "--verify-reads", "always"}})
	n := c.Nodes[0]
	must(t, n.Stop())
	disk := faultyCache(t, c, n)
	must(t, n.Start())
	dir := mountOn(t, n, "s3://"+bucket+"/d")
	read := func(dir, prefix, below string) {
		t.Helper()
		began := time.Now()
		some := make(map[string]dataset.Random)
		for key, r := range objects {
			if rest, ok := strings.CutPrefix(key, prefix+below); ok && !strings.Contains(rest, "/") {
				some[key] = r
			}
		}
		if err := readAll(map[int]string{0: dir}, prefix, some); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took > limit {
			t.Errorf("%d objects of %s took %v", len(some), prefix+below, took)
		}
	}
	read(dir, "d/", "")
	must(t, disk.Set(faulty.Hang, 1))
	read(dir, "d/", "")
	read(dir, "d/", "deep/er/") // names that have not been listed yet
	other := mountOn(t, n, "s3://"+bucket+"/e")
	read(other, "e/", "")
	must(t, n.Umount(other))
	eventually(t, limit, "disk is marked down", func() (bool, string) {
		s, err := n.Status()
		return err == nil && s.Disks[0].State == "down", fmt.Sprint(s.Disks, err)
	})
	if _, hung := disk.Counts(); hung == 0 {
		t.Error("no disk operation timed out")
	}
	must(t, disk.Set(faulty.None, 0))
	eventually(t, limit, "the disk is used again", func() (bool, string) {
		s, err := n.Status()
		return err == nil && s.Disks[0].State != "down", fmt.Sprint(s.Disks, err)
	})
	read(dir, "d/", "")
	must(t, n.Stop())

	must(t, disk.Set(faulty.Hang, 1))
	must(t, n.Start())
	read(mountOn(t, n, "s3://"+bucket+"/d"), "d/", "")
	s, err := n.Status()
	must(t, err)
	if len(s.Disks) != 1 || s.Disks[0].State != "down" {
		t.Errorf("status after starting with a hung disk: %+v", s.Disks)
	}
	stopWithHungDisk(t, n)
	must(t, disk.Set(faulty.None, 0))
	must(t, n.Stop())

	must(t, n.Start())
	read(mountOn(t, n, "s3://"+bucket+"/d"), "d/", "")
	must(t, disk.Set(faulty.Hang, 1))
	stopWithHungDisk(t, n) // files on the disk are still open
	must(t, n.Start())
	read(mountOn(t, n, "s3://"+bucket+"/d"), "d/", "")
	must(t, disk.Set(faulty.None, 0))
}

// stopWithHungDisk stops a node and waits for its shutdown message. The process itself cannot exit
// until the disk responds.
func stopWithHungDisk(t *testing.T, n *cluster.Node) {
	t.Helper()
	stopped := func() int {
		text, err := os.ReadFile(n.Proc.Log)
		must(t, err)
		return strings.Count(string(text), "node stopped")
	}
	before := stopped()
	must(t, n.Proc.Signal(syscall.SIGTERM))
	eventually(t, 40*time.Second, "the node stops", func() (bool, string) { return stopped() > before, "no shutdown message" })
}

// smallDisk mounts an ext4 file system of the given size on dir.
func smallDisk(t *testing.T, dir string, mib int64) {
	t.Helper()
	image := filepath.Join(t.TempDir(), "image")
	must(t, os.WriteFile(image, nil, 0o600))
	must(t, os.Truncate(image, mib<<20))
	for _, args := range [][]string{{"mkfs.ext4", "-q", "-F", "-m", "0", image}, {"mount", "-o", "loop", image, dir}} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", args, err, out)
		}
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
}

// If another program fills the cache's file system, reads and restarts succeed and cached data
// stays available.
func TestFullDisk(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--memory", "64Mi", "--min-free", "1Mi"}})
	objects := put(t, c, "d/", 8, 4<<20)
	n := c.Nodes[0]
	must(t, n.Stop())
	smallDisk(t, n.CacheDir, 96)
	must(t, n.Start())
	t.Cleanup(func() { _ = n.Kill() }) // runs before the disk is unmounted
	must(t, readAll(map[int]string{0: mountOn(t, n, "s3://"+bucket+"/d")}, "d/", objects))
	must(t, n.Stop())
	others, err := os.Create(filepath.Join(n.CacheDir, "of-others"))
	must(t, err)
	defer others.Close()
	for size := 1 << 20; size >= 512; {
		if _, err := others.Write(make([]byte, size)); errors.Is(err, syscall.ENOSPC) {
			size /= 2
		} else {
			must(t, err)
		}
	}
	must(t, n.Start())
	dir := mountOn(t, n, "s3://"+bucket+"/d")
	c.Origin.Reset()
	must(t, readAll(map[int]string{0: dir}, "d/", objects))
	wantOriginAtMost(t, c.Origin, sizeOf(objects)/2, "epoch on a disk filled by another process")
	more := put(t, c, "e/", 8, 4<<20)
	must(t, readAll(map[int]string{0: mountOn(t, n, "s3://"+bucket+"/e")}, "e/", more))
}

// A node detects its 256 MiB cgroup limit and serves 64 readers without being OOM-killed.
func TestCgroupMemoryLimit(t *testing.T) {
	const readers, size = 64, 24 << 20
	group, err := cage.NewMemoryGroup("little", 256<<20)
	if err != nil {
		t.Log(err)
		machinetest.Skip(t, "a memory cgroup")
	}
	t.Cleanup(func() { _ = group.Close() }) // runs after the cluster is closed
	m := origin.NewMemory()
	objects := make(map[string]dataset.Random)
	for i := range readers {
		key := fmt.Sprintf("d/%04d.tar", i)
		objects[key] = dataset.Random{Seed: seed + uint64(i), Size: size}
		m.PutReader(key, objects[key], size, fmt.Sprintf("%032x", i))
	}
	c := start(t, cluster.Options{Nodes: 1, Origin: origin.Options{Store: m}, CacheSize: "600Mi", Cgroup: group.Dir})
	n := c.Nodes[0]
	dir := mountOn(t, n, "s3://"+bucket+"/d")
	for epoch := range 2 {
		var wg sync.WaitGroup
		for key, want := range objects {
			wg.Go(func() {
				if err := dataset.CompareFile(filepath.Join(dir, strings.TrimPrefix(key, "d/")), want); err != nil {
					t.Errorf("epoch %d: %v", epoch, err)
				}
			})
		}
		wg.Wait()
	}
	_, peak, err := n.Proc.Memory()
	must(t, err)
	t.Logf("peak RSS %d MiB; the origin sent %.2f copies in two epochs", peak>>20, float64(c.Origin.Requests().Bytes())/float64(sizeOf(objects)))
	if kills := group.Kills(); kills > 0 || !n.Running() {
		t.Errorf("%d processes were killed, the node runs: %t", kills, n.Running())
	}
}

// Another program can fill a disk that holds mounted and pinned data. The pin returns afterwards.
func TestCacheGivesWayToAnotherProgram(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--min-free", "32Mi"}})
	mounted := put(t, c, "d/", 6, 2<<20)
	put(t, c, "p/", 6, 2<<20)
	n := c.Nodes[0]
	must(t, n.Stop())
	must(t, unix.Mount("tmpfs", n.CacheDir, "tmpfs", 0, "size=64m"))
	t.Cleanup(func() {
		_ = n.Kill()
		_ = unix.Unmount(n.CacheDir, unix.MNT_DETACH)
	})
	must(t, n.Start())
	pin := "s3://" + bucket + "/p/"
	wantWarm(t, n, "", "--pin=1h", pin)
	must(t, readAll(map[int]string{0: mountOn(t, n, "s3://"+bucket+"/d")}, "d/", mounted))
	other := filepath.Join(n.CacheDir, "of-others")
	must(t, os.WriteFile(other, make([]byte, 26<<20), 0o600))
	eventually(t, time.Minute, "the floor is restored at the cost of a pin", func() (bool, string) {
		var st unix.Statfs_t
		must(t, unix.Statfs(n.CacheDir, &st))
		m, err := n.Metrics()
		must(t, err)
		free := int64(st.Bavail) * st.Bsize
		return free >= 31<<20 && m.Sum("shardwell_cache_evicted_pinned_bytes_total") > 0, fmt.Sprint(free, " bytes free")
	})
	wantWarm(t, n, "missing", "--check", pin)
	must(t, os.Remove(other))
	eventually(t, time.Minute, "the pin is complete", func() (bool, string) {
		res, err := n.Run("warm", "--check", pin)
		return err == nil, res.Stdout + res.Stderr
	})
}

func TestWarmUpStopsAtAReadOnlyDisk(t *testing.T) {
	c := start(t, cluster.Options{})
	n, err := c.NewNode()
	must(t, err)
	disk := faultyCache(t, c, n)
	must(t, n.Start())
	objects := put(t, c, "d/", 16, 8<<20)
	c.Origin.Reset()
	remount := sync.OnceValue(func() error { return disk.Set(faulty.EROFS, 1) })
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpGet {
			_ = remount() // checked below
		}
		return nil
	})
	r, err := n.Run("warm", bucketURI+"d/", "--parallel=4") // by default, all objects could start at once
	must(t, remount())
	output := r.Stdout + r.Stderr
	namesCause := strings.Contains(output, "disk-failed") && strings.Contains(output, "is read-only")
	if err == nil || !namesCause || strings.Contains(output, "no-space") {
		t.Errorf("warm returned %v and printed %s", err, output)
	}
	wantOriginAtMost(t, c.Origin, sizeOf(objects)/2, "the downloads that had started")
}
